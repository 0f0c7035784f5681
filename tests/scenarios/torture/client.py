"""A process with one pawl client, whose threads acquire locks and write under them.

The workers are careless on purpose: they keep writing after they have lost a lock. They report what
they do as messages, each of which names a method of workload.Journal.
"""

import contextlib
import copy
import ctypes
import itertools
import math
import mmap
import os
import pickle
import queue
import random
import signal
import threading
import time
import traceback

from harness import go, libpawl
from harness.process import PR_SET_PDEATHSIG
from harness.timing import let_pass
from scenarios.history import Hold, Write

from . import stores
from .schedule import MIN_LOCKS

SET_SIZE = 3
GO = 0, 3, 4, 5  # With --go, these clients use Go. Network faults affect the last three.


def lock_names(options):
    count = max(MIN_LOCKS, 2 * options.callers)
    if options.workload == "slots":
        count = max(count // options.slots, 1)
    return [f"lock{i + 1}" for i in range(count * (SET_SIZE if options.workload == "sets" else 1))]


def slot_name(name, slot):
    return name if slot == 1 else f"{name}#{slot}"


def map_time(path):
    """Return a number that is shared by the processes that map this file."""
    with open(path, "r+b") as file:
        return ctypes.c_double.from_buffer(mmap.mmap(file.fileno(), 0))


def host(channel, recovery_file):
    """Wait for the settings of a client, fork it, and replace it whenever it is killed.

    The run forks its hosts before it has threads and connections, which a client must not inherit.
    In `recovery_file`, the run stores the time at which all faults had ended.
    """
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    settings, recovery = pickle.loads(channel.recv(65536)), map_time(recovery_file)

    def report(*message):
        channel.send(pickle.dumps(message))

    for incarnation in itertools.count():
        name = f"w{settings.index}.{incarnation}"
        if not (pid := os.fork()):
            try:
                ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)
                run = (
                    _run_go_client if settings.options.go and settings.index in GO else _run_client
                )
                run(name, settings, report, recovery)
            finally:
                _crash()
        if os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) != -signal.SIGKILL:
            return report("crash", settings.index, name)


def _crash():
    traceback.print_exc()
    os._exit(1)


def _run_go_client(name, settings, report, recovery):
    """The faults hit the Go program, and this process shares its end."""

    def end(status):
        os.kill(os.getpid(), signal.SIGKILL if status == -signal.SIGKILL else signal.SIGABRT)

    client = go.Client(settings.options.go, settings.url, settings.ttl, on_exit=end)
    report("start", settings.index, name, client.pid)
    for i in range(settings.options.callers):
        worker = Worker(f"{name}/{i}", i, client, settings, report)
        threading.Thread(target=worker.run, args=[recovery]).start()
    threading.Event().wait()


def _run_client(name, settings, report, recovery):
    report("start", settings.index, name, os.getpid())
    client = libpawl.Client(settings.url, settings.ttl)
    workers = [
        (AsyncWorker if i % 2 else Worker)(f"{name}/{i}", i, client, settings, report)
        for i in range(settings.options.callers)
    ]
    for worker in workers:
        threading.Thread(target=worker.run, args=[recovery]).start()

    while True:  # The client stays open after its workers have finished, so that leaks show.
        event = client.next_event(within=3600)
        if event and event.user and event.type != libpawl.LOST:
            workers[event.user].events.put(event)


class Worker:
    """A thread that holds at most one lock at a time."""

    def __init__(self, name, index, client, settings, report):
        self.name, self.index, self.client, self.report = name, index, client, report
        self.settings, self.options = settings, settings.options
        self.store = copy.copy(settings.store)
        self.random = random.Random(f"{self.options.seed} {name}")
        self.events = queue.SimpleQueue()

    def run(self, recovery):
        """Stop after the first grant that follows the faults, so that the others get their turn."""
        try:
            while self.take_turn() < recovery.value:
                now = time.monotonic()
                let_pass(self.align(now + self.random.uniform(0, 0.04)) - now)
            self.report("recover", self.name)
        except BaseException:
            _crash()

    def align(self, due):
        """Concurrent callers act in bursts, which fills the pipelines at a low average load."""
        return due if self.options.callers == 1 else math.ceil(10 * due) / 10

    def choose(self):
        """Return the names, the timeout and the options of an acquire call."""
        names, draw = lock_names(self.options), self.random
        positions = [draw.randrange(len(names))]
        wait = draw.uniform(0.05, 6) if draw.random() < 0.9 else 0

        if self.options.workload == "sets":
            if draw.random() < 0.75:  # A timeout would resolve a deadlock.
                wait = libpawl.FOREVER
            direction = draw.choice([1, -1])
            for _ in range(draw.randint(1, SET_SIZE - 1)):
                positions.append((positions[-1] + direction * draw.randint(1, 2)) % len(names))

        return (
            [names[position] for position in positions],
            wait,
            {
                "shared": self.options.workload == "readers" and draw.random() < 2 / 3,
                "slots": self.options.slots if self.options.workload == "slots" else 0,
            },
        )

    def take_turn(self):
        """Return the time of the grant, or 0."""
        names, wait, mode = self.choose()
        if self.options.workload == "tickets" and self.random.random() < 0.5:
            for line in self.settings.tickets.read_bytes().split(b"\n")[-2:-1]:
                name, mode["ticket"] = line.split()
                names = [name.decode()]
        requested = time.monotonic()
        try:
            lock = self.acquire(names[0], wait, also=names[1:], **mode)
        except (libpawl.Busy, libpawl.Timeout):
            self.report("count", "busy")
            return 0
        except libpawl.InvalidTicket:
            self.report("count", "invalid_ticket")
            return 0
        except libpawl.Error as error:
            self.report("count", "unreachable", str(error))
            return 0

        start = time.monotonic()
        if ticket := mode.pop("ticket", None):
            self.report("adopt", ticket)
        if mode["slots"]:
            mode["semaphore"], names = names[0], [slot_name(names[0], lock.slot)]
        holds = [
            Hold(self.name, lock.token_at(i), start, start, name, requested=requested, **mode)
            for i, name in enumerate(names)
        ]
        watch = Watch(lock, holds, self.report)
        watch.wait_until(self.align(start + self.choose_duration(start)))

        chance_of_write = 0 if mode["shared"] else 0.75 if self.options.callers == 1 else 0.25
        while self.random.random() < chance_of_write:
            watch.suspend()
            self.write(holds[0])
            watch.wait_until(self.align(time.monotonic() + self.random.uniform(0, 0.02)))

        watch.suspend()
        if self.options.workload == "tickets" and self.random.random() < 0.5:
            self.detach(names, lock)
        else:
            self.release(lock)
        return start

    def detach(self, names, lock):
        """Offer the ticket to all workers, in a file."""
        with contextlib.suppress(libpawl.Error):
            ticket = lock.detach(self.random.uniform(0.1, 1), wait=2)
            with open(self.settings.tickets, "ab") as file:
                file.write(b"%s %s\n" % (names[0].encode(), ticket))
        lock.abandon()

    def choose_duration(self, now):
        """Most holds are short. One in ten may last long enough to need renewals."""
        if now > self.settings.quiet_from:
            return self.random.uniform(0, 0.04)
        longest = 0.04 if self.random.random() < 0.9 else 2 * self.settings.ttl
        return self.options.hold + self.random.uniform(0, longest)

    def write(self, hold):
        start = time.monotonic()
        try:
            self.store.write(hold.lock, hold.token)
            self.report("write", Write(self.name, hold.token, start, time.monotonic(), hold.lock))
        except stores.ERRORS as error:
            if stores.is_stale(error):
                self.report("count", "stale_refused")
            else:
                self.report("count", "indeterminate", f"write: {error}")

    def acquire(self, name, wait, **options):
        return self.client.acquire(name, wait, **options)

    def release(self, lock):
        lock.abandon(wait=2)


class AsyncWorker(Worker):
    def acquire(self, name, wait, **options):
        lock = self.client.start(name, wait, user=self.index, **options)
        event = self.next_event(lock)
        if event.code:
            lock.abandon()
            raise libpawl.Error.by_code.get(event.code, libpawl.Error)(event.message)
        return lock

    def release(self, lock):
        libpawl.call("release_async", lock.handle)
        self.next_event(lock)
        libpawl.library.pawl_lock_unref(lock.handle)

    def next_event(self, lock):
        event = self.events.get()
        assert event.lock == lock.handle.value
        return event


class Watch:
    """Keeps the reported end of a hold true, however suddenly the process is paused or killed.

    While it watches the lock, the hold is reported to last until the deadline of its lease. So a
    service that grants the lock again before that time is caught, even during a pause.
    """

    def __init__(self, lock, holds, report):
        self.lock, self.holds, self.report = lock, holds, report
        self.confirmed = self.deadline = holds[0].start
        self.lost = False
        report("count", "grants")
        if isinstance(lock, go.Lock):
            report("count", "go_grants")

    def wait_until(self, due):
        while self.observe() and (rest := due - time.monotonic()) > 0:
            if self.deadline > self.holds[0].end + 0.1:
                self.publish(self.deadline)
            self.lock.lost_within(min(rest, 0.05))
        let_pass(due - time.monotonic())

    def suspend(self):
        """End the hold now, because a loss would go unnoticed during a write or a release."""
        if self.observe():
            self.deadline = self.confirmed
            self.publish(self.confirmed)

    def observe(self):
        """Return whether the lock is still held."""
        now = time.monotonic()  # Read it first, so that a pause cannot extend the deadline.
        remaining = self.lock.remaining
        if self.lock.held:
            self.confirmed, self.deadline = now, now + remaining if remaining < 1e9 else math.inf
        elif not self.lost:
            self.lost = True
            self.report("count", "lost")
            self.publish(self.deadline if self.deadline <= now else self.confirmed)
        return not self.lost

    def publish(self, end):
        for hold in self.holds:
            hold.end = end
        self.report("hold", self.holds)
