"""The clients of a scenario. Each is a process, so that the scenario can pause or kill it.

An Actor is the scenario's handle on one client, and records what happens to it. It sends requests
to a Worker in a forked process.
"""

import contextlib
import ctypes
import errno
import gc
import math
import mmap
import multiprocessing
import os
import socket
import stat
from time import monotonic as now

import pytest
from harness import libpawl, process
from harness.timing import PATIENCE, let_pass, readable

from .naive import NAME
from .torture.stores import ERRORS, Store, is_stale

TCP_REPAIR = 19
CLONE_NEWNS, CLONE_NEWUSER = 0x20000, 0x10000000


def open_sockets():
    for descriptor in map(int, os.listdir("/proc/self/fd")):
        with contextlib.suppress(OSError):  # The descriptor of the listing is closed by now.
            if stat.S_ISSOCK(os.fstat(descriptor).st_mode):
                yield descriptor


class Resource(Store):
    """The data that the lock protects: a SQLite database, with or without a fence."""

    def __init__(self, fenced):
        super().__init__("sqlite", process.temporary_directory() / "resource", PATIENCE, fenced)
        self.create()

    def refusal(self, token):
        """Write with a token. Return None, or the reason why the fence refused it."""
        try:
            self.write(NAME, token)
        except ERRORS as error:
            assert is_stale(error), error
            return f"token {token} is stale"


class Worker:
    """Executes the requests of an Actor. A naive recipe and libpawl have the same methods."""

    def __init__(self, open_client, resource):
        self.open_client, self.resource = open_client, resource
        self.client = self.lock = None

        # When the current hold ends, unless it is renewed. This is shared memory, so that the
        # actor can read it while the worker is paused and after it has died.
        self.deadline = ctypes.c_double.from_buffer(mmap.mmap(-1, 8))

    def serve(self, channel):
        gc.freeze()  # A collection would copy all the pages that are shared with pytest.

        # Inherited sockets would keep the connections of proxies open. Their numbers stay in use,
        # because Python objects still refer to them.
        null = os.open(os.devnull, os.O_RDWR)
        for descriptor in set(open_sockets()) - {channel.fileno()}:
            os.dup2(null, descriptor)

        while True:
            while self.lock and not readable([channel], 0.01):
                self.publish_deadline()
            method, *arguments = channel.recv()
            try:
                result, error = getattr(self, method)(*arguments), None
            except libpawl.Error as exception:
                result, error = None, exception
            finished = now()
            if self.lock:
                self.publish_deadline()
            channel.send((result, error, finished))

    def publish_deadline(self):
        at = now()  # first, so that a pause cannot extend the deadline
        if remaining := self.lock.remaining * self.lock.held:
            self.deadline.value = at + remaining
        else:
            self.deadline.value = min(self.deadline.value, at)

    def acquire(self, wait):
        """Retry while the service is unreachable, as an application would."""
        self.client = self.client or self.open_client()
        self.deadline.value, end = math.inf, now() + wait
        while True:
            try:
                self.lock = self.client.acquire(NAME, max(0, end - now()))
                return self.lock.token
            except libpawl.Unreachable:
                if now() + 0.2 > end:
                    raise
                let_pass(0.1)

    def check(self):
        return self.lock.held

    def write(self, token):
        return self.resource.refusal(token)

    def release(self):
        lock, self.lock = self.lock, None
        lock.release()

    def silence_sockets(self):
        """A socket in repair mode sends no FIN or RST when it is closed. Return False if denied."""
        connections = [
            each
            for each in (
                socket.socket(fileno=os.dup(descriptor)) for descriptor in list(open_sockets())
            )
            if each.family == socket.AF_INET
        ]
        assert connections
        with contextlib.suppress(PermissionError):
            for connection in connections:
                connection.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR, 1)
            return True

    def enter_mount_namespace(self, pid):
        """Without root, the namespace belongs to a user namespace."""
        namespaces = CLONE_NEWNS | (CLONE_NEWUSER if os.geteuid() else 0)
        libc = ctypes.CDLL(None, use_errno=True)
        assert libc.setns(os.pidfd_open(pid), namespaces) == 0, errno.errorcode[ctypes.get_errno()]


class Actor:
    def __init__(self, trace, name, worker, checks_lock):
        self.trace, self.name, self.checks_lock = trace, name, checks_lock
        self.error = None  # why the last acquire failed
        self._hold = self._wait = self._pause = None
        self._deadline, self._writes = worker.deadline, 0

        self.channel, theirs = multiprocessing.Pipe()
        process.defer(self.channel.close)
        with theirs:
            self.child = process.Child(worker.serve, theirs)

    def call(self, method, *arguments):
        """Run a method of the worker, and return its result, its error and the time of its end."""
        self.channel.send((method, *arguments))
        return self._receive()

    def _receive(self):
        assert self.channel.poll(3 * PATIENCE), f"{self.name} does not reply"
        return self.channel.recv()

    def request(self, wait=PATIENCE):
        """Start to acquire the lock. `is_granted` waits for the result."""
        self.trace.log(f"{self.name} {'requests' if wait else 'tries to acquire'} the lock")
        self._wait = self.trace.begin("wait", self.name)
        self.channel.send(("acquire", wait))

    def is_granted(self):
        token, self.error, at = self._receive()
        wait, self._wait = self._wait, None
        if self.error:
            wait.end = at
            self.trace.log(f"{self.name} fails to acquire the lock: {self.error}", at)
            return False

        self._hold = wait
        wait.kind, wait.start, wait.token = "hold", at, token
        self.trace.log(f"{self.name} acquires the lock" + f" with token {token}" * bool(token), at)
        return True

    def acquires(self, wait):
        """Return whether the lock is granted in time. With 0, make one attempt."""
        self.request(wait)
        return self.is_granted()

    def acquire(self):
        assert self.acquires(PATIENCE), self.error

    def end_hold(self, at):
        """Close the hold at `at`, or earlier if the worker had already lost the lock."""
        hold, deadline = self._hold, self._deadline.value
        if hold and hold.end is None:
            hold.end, hold.lost = max(hold.start, min(at, deadline)), deadline < at
            if hold.lost:
                self.trace.mark("lost", self.name, hold.end)

    def write(self):
        """Write to the resource. With pawl and no fence, check the lock first."""
        if self.checks_lock:
            held, _, at = self.call("check")
            if not held:
                self.end_hold(now())
                self.trace.log(f"{self.name} detects that the lock is lost and does not write", at)
                return
        self.write_unchecked()

    def write_unchecked(self):
        """Write like a process that was delayed after its check. Return whether that succeeds."""
        self._writes += 1
        value = f"{self.name}'s value {self._writes}"
        refusal, error, at = self.call("write", self._hold.token)
        assert not error, error
        self.trace.record_write(self._hold, at, value, refusal)
        self.trace.log(f"{self.name} writes" + f": REFUSED: {refusal}" * bool(refusal), at)
        return not refusal

    def release(self):
        """Return whether the service confirms the release."""
        self.end_hold(now())
        _, error, at = self.call("release")
        self.trace.log(f"{self.name} releases the lock" + f": {error}" * bool(error), at)
        return not error

    def pause(self):
        """Emulate a long garbage collection, a suspended VM or heavy swapping."""
        process.pause(self.child.pid)
        self.trace.log(f"{self.name} is paused (SIGSTOP)")
        self._pause = self.trace.begin("pause", self.name)

    def resume(self):
        self.trace.end(self._pause, f"{self.name} resumes")
        process.resume(self.child.pid)

    def kill(self, cause="is killed (SIGKILL)"):
        at = now()  # first, because the kernel may release the lock immediately
        self.child.stop()
        self.end_hold(at)
        if self._wait:
            self._wait.end = at
        self.trace.mark("killed", self.name, at, cause)
        self.trace.log(f"{self.name} {cause}", at)

    def vanish(self):
        # Wait for the delayed ACK. Otherwise the server would retransmit, receive a RST, and
        # notice the disconnection.
        let_pass(0.6)
        if not self.call("silence_sockets")[0]:
            pytest.skip("needs root for TCP_REPAIR")
        self.kill("loses power without closing its connections")
