"""Failures that affect every lock with a lease. stage.py explains the form of a scenario."""

import collections
import contextlib
import itertools
import multiprocessing
import os
import random
import signal
from time import monotonic as now

import pytest
import redis as redis_py
from harness import libpawl, process
from harness.proxy import Proxy
from harness.servers import Etcd, Redis
from harness.timing import LONG_TTL, PATIENCE, let_pass, readable, wait_until

from . import naive
from .naive import NAME
from .stage import scenario


def pause_holder(stage, ttl, pause):
    redis = Redis()
    a, b = stage.client("A", redis.url, ttl), stage.client("B", redis.url)
    a.acquire()
    stage.log("A checks that it holds the lock and is about to write")
    a.pause()
    until = now() + pause

    b.acquire()  # A's lease expires during this wait.
    b.write()
    let_pass(until - now())
    a.resume()
    a.write_unchecked()


@scenario(naive.SetNx, breaks=["plain", "pawl"])
def test_zombie(stage):
    """A holder is paused for longer than its lease (TTL 300 ms, pause 500 ms).

    A holds the lock and is about to write. Garbage collection, swapping or a suspended VM pauses it
    for longer than its lease. B acquires the lock and writes. A resumes and overwrites B's data.

    Myth: A write is safe if the client checks the lock just before it.

    Fact: A pause can come between checking the lock and writing. Only the resource can reject the
    stale write, by checking its token.
    """
    pause_holder(stage, ttl=0.3, pause=0.5)


@pytest.mark.full
@scenario(naive.SetNx, breaks=["plain", "pawl"])
def test_zombie_long(stage):
    """A holder is paused for longer than a typical lease (TTL 10 s, pause 15 s).

    A holds the lock and is about to write. Garbage collection, swapping or a suspended VM pauses it
    for longer than its lease. B acquires the lock and writes. A resumes and overwrites B's data.

    Myth: A write is safe if the client checks the lock just before it.

    Fact: A pause can come between checking the lock and writing. Only the resource can reject the
    stale write, by checking its token.
    """
    pause_holder(stage, ttl=10, pause=15)


@scenario(naive.SetNx, breaks=["plain"])
def test_partition(stage):
    """The holder is partitioned from the lock service, but not from the resource.

    A holds the lock and loses its connection to Redis. Its lease expires. B acquires the lock and
    writes, while A keeps writing.

    Myth: Leases expire, so a partition only causes a delay.

    Fact: Redis cannot notify A that the lease has expired. pawl keeps a local deadline and reports
    the loss in time. A write that is already in flight still needs a fence.
    """
    proxy = Proxy(redis := Redis())
    a, b = stage.client("A", proxy.url, ttl=1.5), stage.client("B", redis.url)
    a.acquire()
    a.write()
    proxy.frozen = True
    partition = stage.fault("network of A", "A is partitioned from Redis")

    b.acquire()
    b.write()
    stage.linger()
    a.write()
    proxy.heal()
    stage.end(partition, "the partition heals")
    a.write()


@scenario(naive.SetNx, breaks=["plain", "pawl"])
def test_late_duplicate(stage):
    """A duplicate write arrives after the lock has changed hands.

    A writes, retries because the reply is slow, and releases the lock. B acquires the lock and
    writes. The duplicate of A's write arrives last.

    Myth: It is safe to release the lock once the write is acknowledged.

    Fact: Networks and clients can duplicate requests, and a lock cannot recall them. Only the
    resource can reject the duplicate, by checking its token.
    """
    redis = Redis()
    a, b = stage.client("A", redis.url), stage.client("B", redis.url)
    a.acquire()
    a.write()
    stage.linger()
    a.release()
    b.acquire()
    b.write()
    stage.linger()

    duplicate = stage.fault("network of A", "a delayed duplicate of A's write arrives")
    a.write_unchecked()
    stage.end(duplicate, "all requests have arrived")


@scenario(naive.SetNxThenDel, breaks=["plain"])
def test_stale_release(stage):
    """A holder with an expired lease releases another client's lock.

    A is paused until its lease expires, and B acquires the lock. A resumes and releases, which
    deletes B's key. C then acquires the lock while B is still using it.

    Myth: Release in a finally block, and nothing can go wrong.

    Fact: A release must identify its grant. pawl sends the owner ID and the token, so a release
    never affects another holder.
    """
    redis = Redis()
    a = stage.client("A", redis.url, ttl=1.5)
    b, c = stage.client("B", redis.url), stage.client("C", redis.url)
    a.acquire()
    a.pause()
    b.acquire()
    a.resume()
    a.release()

    if c.acquires(0):
        c.write()
    stage.linger()
    b.write()


@scenario(naive.SetNxThenExpire, breaks=["plain"])
def test_lost_reply(stage):
    """A client is killed between the request and the reply.

    A requests the lock, and Redis grants it. A is killed before it receives the reply or sets the
    expiry. B waits.

    Myth: SETNX followed by EXPIRE always gives the key a TTL.

    Fact: A client can crash between two requests. The grant and its TTL must be set atomically, so
    that a crash blocks the lock for at most one TTL.
    """
    proxy = Proxy(redis := Redis())
    a, b = stage.client("A", proxy.url, ttl=1.5), stage.client("B", redis.url)

    def cycle():
        if not a.acquires(PATIENCE):
            return False
        return a.release()

    wait_until(cycle)  # connects and loads the scripts
    proxy.replies.drop = True
    stage.fault("network of A", "replies to A are dropped")

    earlier_grants = redis.calls("set")
    a.request()
    wait_until(lambda: redis.calls("set") > earlier_grants)
    a.kill()
    if b.acquires(stage.limit(4)):
        b.write()
    else:
        stage.violation("the dead client's lock never expires")


class Jobs:
    """Shell commands that run under a lock wrapper, and write ten times a second.

    A write is a line on a pipe that all commands share, so the lines are in the order of the
    writes. `serve` passes them to the resource, as a storage service would.
    """

    SCRIPT = 'while echo "$0 $$ ${PAWL_TOKEN:-0}"; do sleep 0.1; done'

    def __init__(self, stage):
        self.stage, self.holds, self.exits = stage, {}, {}
        read_end, self.write_end = os.pipe()
        self.lines = open(read_end, "rb", buffering=0)
        process.defer(self.lines.close)
        process.defer(os.close, self.write_end)

    def start(self, name, wrapper):
        return process.background(*wrapper, "sh", "-c", self.SCRIPT, name, stdout=self.write_end)

    def serve(self, duration=PATIENCE, until=lambda: False):
        """Handle writes for some time. Return whether the condition became true meanwhile."""
        deadline = now() + duration
        while not until() and now() < deadline:
            line = readable([self.lines], 0.01) and self.lines.readline().decode()
            for name, exit in self.exits.items():  # before the line can begin another hold
                if not self.holds[name].end and readable([exit], 0):
                    self.stage.end(self.holds[name], f"{name}'s command has exited")
            if line:
                self._write(*line.split())
        return until()

    def _write(self, name, pid, token):
        if name not in self.holds:
            self.stage.log(f"{name}'s command runs (pid {pid})")
            self.holds[name] = self.stage.trace.begin("hold", name)
            self.holds[name].token = int(token)
            try:
                self.exits[name] = os.pidfd_open(int(pid))
                process.defer(self._kill, self.exits[name])
            except ProcessLookupError:
                self.stage.end(self.holds[name], f"{name}'s command has exited")

        refusal = self.stage.resource.refusal(int(token))
        self.stage.trace.record_write(self.holds[name], now(), f"{name}'s value", refusal)

    @staticmethod
    def _kill(pidfd):
        with contextlib.suppress(ProcessLookupError):
            signal.pidfd_send_signal(pidfd, signal.SIGKILL)
        os.close(pidfd)


@pytest.mark.full
@scenario(naive.EtcdctlLock, breaks=["plain"])
def test_wrapper_killed(stage):
    """The wrapper that holds the lock is killed, and its command keeps running.

    A wrapper acquires the lock and runs a command. The wrapper receives SIGKILL, for example from
    the OOM killer. Its lease expires, and another host starts the same command while the first is
    still running.

    Myth: The command runs only while the lock is held.

    Fact: The command is a separate process and can outlive the wrapper. pawl run uses two
    supervising processes. If either dies, the other kills the command's process tree before the
    lock is released.
    """
    etcd, jobs = Etcd(), Jobs(stage)

    def wrapper(ttl):
        pawl_run = [process.PAWL, "run", "-u", etcd.url, "-t", f"{ttl}s", NAME, "--"]
        return pawl_run if stage.has_pawl else naive.EtcdctlLock.command(etcd, ttl)

    stage.log(f"A: {'pawl run -t 2s' if stage.has_pawl else 'etcdctl lock --ttl=2'} lock -- sh ...")
    a = jobs.start("A", wrapper(2))
    assert jobs.serve(until=lambda: "A" in jobs.holds)
    jobs.start("B", wrapper(LONG_TTL))
    jobs.serve(0.3)

    stage.trace.mark("killed", "A", now(), "the wrapper is killed")
    stage.log("A's wrapper is killed (SIGKILL)")
    a.kill()
    assert jobs.serve(until=lambda: "B" in jobs.holds)
    jobs.serve(0.5)


class Herd:
    """Processes in each of which many clients wait for the lock, and hold it for 5 ms."""

    PROCESSES, WAITERS, HOLD = 4, 250, 0.005

    def __init__(self, stage, redis):
        self.log = process.temporary_directory() / "holds"
        self.log.touch()
        self.started = multiprocessing.Barrier(self.PROCESSES + 1)
        wait = self.queue if stage.has_pawl else self.poll
        self.children = [process.Child(wait, redis) for _ in range(self.PROCESSES)]
        self.started.wait(PATIENCE)

    def hold(self, token):
        start = now()
        let_pass(self.HOLD)
        with open(self.log, "a") as log:
            log.write(f"{start} {now()} {token}\n")

    def holds(self):
        """Return the start, the end and the token of each hold."""
        lines = map(str.split, self.log.read_text().split("\n")[:-1])
        return sorted((float(start), float(end), int(token)) for start, end, token in lines)

    def queue(self, redis):
        client, locks = libpawl.Client(redis.url), {}

        def request():
            lock = client.start(NAME)
            locks[lock.handle.value] = lock

        for _ in range(self.WAITERS):
            request()
        self.started.wait()
        while True:
            event = client.next_event(PATIENCE)
            if event and event.type == libpawl.GRANTED:
                self.hold(event.token)
                locks.pop(event.lock).abandon()
                request()

    def poll(self, redis):
        """The waiters share one connection, which favors the naive lock."""
        client = redis_py.Redis("127.0.0.1", redis.port)
        due = collections.deque(
            sorted(now() + random.uniform(0, naive.POLL_INTERVAL) for _ in range(self.WAITERS))
        )
        self.started.wait()
        while True:
            let_pass(due[0] - now())
            pipeline = client.pipeline(transaction=False)
            while due and due[0] <= now():
                due.popleft()
                pipeline.set(NAME, "", nx=True, ex=LONG_TTL)

            replies = pipeline.execute()
            due.extend([now() + naive.POLL_INTERVAL] * len(replies))
            if any(replies):
                self.hold(0)
                client.delete(NAME)


@pytest.mark.full
@scenario(naive.SetNx, breaks=["plain"])
def test_herd(stage):
    """A thousand clients wait for one lock.

    A thousand clients compete for a lock that is held for 5 ms at a time. Each naive client polls
    20 times per second, and the first request after a release wins.

    Myth: Polling every 50 ms is cheap.

    Fact: Every polling client adds constant load, and grants have no order. pawl queues its
    waiters, and a release notifies only the next one.
    """
    herd = Herd(stage, redis := Redis())
    let_pass(0.5)  # The initial requests are not part of the measurement.

    def requests():
        """pawl calls SET and DEL only inside scripts."""
        return sum(map(redis.calls, ["eval", "subscribe"] if stage.has_pawl else ["set", "del"]))

    stage.log("1,000 clients in four processes wait for the lock")
    earlier_requests, earlier_holds = requests(), len(herd.holds())
    let_pass(4)
    wait_until(lambda: len(herd.holds()) > earlier_holds + 10)
    holds = herd.holds()[earlier_holds:]
    cost = (requests() - earlier_requests) / len(holds)

    for (_, previous_end, _), (start, end, token) in itertools.pairwise(holds):
        hold = stage.trace.begin("hold", "one of 1000", at=previous_end)
        hold.start, hold.end, hold.token = start, end, token
    stage.log(f"{len(holds)} holds of 5 ms, with {cost:.1f} requests per hold")
    if cost > 20:
        stage.violation(f"each handoff costs {cost:.0f} requests")
