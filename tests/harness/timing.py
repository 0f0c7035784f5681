"""Waits and time limits that hold on a slow or busy machine.

Lower bounds and the order of events hold on any machine. An upper bound does not count the time for
which this process was stalled. Add SLACK to it, unless the limit is itself the guarantee.
"""

import contextlib
import os
import select
import threading
import time

PATIENCE = 60  # only detects a hang
SLACK = 10
TTL = 9  # for tests of renewal; tolerates a renewal that is six seconds late
LONG_TTL = 300  # longer than any wait of a test
FULL = bool(os.environ.get("PAWL_TEST_FULL"))


def wait_until(condition, within=PATIENCE):
    """Poll until the condition returns a true value, and return that value."""
    deadline = time.monotonic() + within
    interval = 0.002
    while True:
        expired = time.monotonic() > deadline
        if value := condition():
            return value
        assert not expired, f"the condition is still false after {within} s"
        time.sleep(interval)
        interval = min(1.5 * interval, 0.1)


def stays(condition, duration):
    """Return whether the condition is true whenever it is polled during this time."""
    deadline = time.monotonic() + duration
    while condition():
        if time.monotonic() > deadline:
            return True
        time.sleep(0.05)
    return False


def let_pass(duration):
    """Let a fault or a measurement last this long, or shift a race.

    Never use it to await an event.
    """
    time.sleep(max(0, duration))


def readable(descriptors, within):
    """Wait until a descriptor is readable, and return all that are."""
    poller = select.poll()
    for descriptor in descriptors:
        poller.register(descriptor, select.POLLIN)
    return [descriptor for descriptor, _ in poller.poll(1000 * within)]


class Stopwatch:
    """Measures a `with` block. A thread ticks meanwhile, and each late tick counts as a stall."""

    TICK = 0.01

    def __enter__(self):
        self.stalled = 0
        self._start = time.monotonic()
        self._done = threading.Event()
        self._ticker = threading.Thread(target=self._tick)
        self._ticker.start()
        return self

    def __exit__(self, *exception):
        self._done.set()
        self._ticker.join()
        self.elapsed = time.monotonic() - self._start
        self.active = self.elapsed - self.stalled

    def _tick(self):
        previous, done = self._start, False
        while not done:
            done = self._done.wait(self.TICK)
            now = time.monotonic()
            self.stalled += max(0, now - previous - self.TICK - 0.001)
            previous = now


@contextlib.contextmanager
def takes(at_most, at_least=0):
    with Stopwatch() as watch:
        yield watch
    assert watch.elapsed >= at_least
    assert watch.active <= at_most
