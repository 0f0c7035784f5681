"""Kills or stops the processes of `pawl run`. The old job must not write after the next holder."""

import collections
import multiprocessing
import os
import signal
import struct
from pathlib import Path

import pytest
from faults.postgresql.common import isolate_backend
from harness.libpawl import WAITING, Client
from harness.process import BUILD, PAWL, Child, background, children, pause, resume, scope
from harness.servers import BACKENDS
from harness.timing import FULL, LONG_TTL, PATIENCE, Stopwatch, takes, wait_until

RECORD = struct.Struct("qq")  # a token and the kind of its writer; see worker.c
WRITERS, NEXT_HOLDER = {0, 1, 2, 3}, 4
LOST = 122

# A lock that nobody releases must expire. pawl's SIGKILL is then due about 0.1 s before the expiry,
# so it has to absorb a shorter delay.
SHORT_TTL, ABSORBED_DELAY = 5, 0.03

SERVICES = [pytest.param(name, marks=pytest.mark.slow) for name in BACKENDS]


class Job:
    """`pawl run` with a command that is hard to kill."""

    def __init__(self, url, ttl, option="--grace=50ms"):
        self.log = Path("log")
        self.log.write_bytes(b"")
        self.frontend = background(
            PAWL,
            "run",
            "-u",
            url,
            "-t",
            f"{ttl}s",
            option,
            "n",
            "--",
            BUILD / "tests/faults/run/worker",
            self.log,
        )
        wait_until(lambda: {kind for _, kind in self.records()} == WRITERS)
        supervisor = children(self.frontend.pid)[0]
        self.pids = {
            "frontend": self.frontend.pid,
            "supervisor": supervisor,
            "command": children(supervisor)[0],
        }

    def records(self):
        return list(RECORD.iter_unpack(self.log.read_bytes()))

    def frontend_runnable_time(self):
        """How long the process, which may be a zombie, has been running or waiting for a CPU."""
        file = Path(f"/proc/{self.frontend.pid}/schedstat")
        return sum(map(int, file.read_text().split()[:2])) / 1e9 if file.exists() else 0

    def has_ended(self):
        return os.waitid(os.P_PID, self.frontend.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT)


def start_next_holder(url, log):
    """Return a process that has begun to wait, and that writes to the log after its grant."""

    def hold():
        client = Client(url, observe=lambda event: event.type == WAITING and waiting.set())
        with open(log, "ab", buffering=0) as file:
            lock = client.acquire()
            file.write(RECORD.pack(lock.token, NEXT_HOLDER))
        lock.release()

    waiting = multiprocessing.Event()
    holder = Child(hold)
    assert waiting.wait(PATIENCE)
    return holder


def assert_no_overlap(url, fault, status, ttl, *options, races_expiry=False):
    """If the kill races with the expiry, a writer may be late for as long as the machine stalls."""
    rounds = (200 if FULL else 5) if url.startswith("file:") else (10 if FULL else 1)
    for _ in range(rounds):
        with scope():
            job = Job(url, ttl, *options)
            next_holder = start_next_holder(url, job.log)
            with Stopwatch() as watch:
                before = job.frontend_runnable_time()
                fault(job.pids)
                wait_until(job.has_ended)

                # The frontend has its own session, so it can starve while this process runs.
                delay = max(0, job.frontend_runnable_time() - before - ABSORBED_DELAY)
                assert job.frontend.wait() == status
                assert next_holder.succeeds()

        tokens, kinds = zip(*job.records())
        position = kinds.index(NEXT_HOLDER)
        assert 0 < tokens[position - 1] < tokens[position]
        late = collections.Counter(kinds[position + 1 :])  # at most one record per millisecond
        assert max(late.values(), default=0) <= races_expiry * 1000 * (watch.stalled + delay)


def kill(victim, stopped=False):
    def fault(pids):
        if stopped:
            pause(pids[victim])
        os.kill(pids[victim], signal.SIGKILL)

    return fault


# Guarantees: file-2 file-9 run-2 run-4
@pytest.mark.parametrize("backend", ["file", *SERVICES])
def test_no_overlap_when_a_process_is_killed(request, backend, directory):
    url = f"file:{directory}" if backend == "file" else request.getfixturevalue("service").url
    for stopped in False, True:
        assert_no_overlap(url, kill("frontend", stopped), -signal.SIGKILL, LONG_TTL)
        assert_no_overlap(url, kill("supervisor", stopped), LOST, SHORT_TTL)
    assert_no_overlap(url, kill("command"), 128 + signal.SIGKILL, LONG_TTL)


# Guarantees: run-3
@pytest.mark.slow
def test_no_overlap_when_the_supervisor_hangs(service):
    assert_no_overlap(
        service.url, lambda pids: pause(pids["supervisor"]), LOST, SHORT_TTL, races_expiry=True
    )


# Guarantees: run-3
@pytest.mark.slow
@pytest.mark.backends("postgresql")
def test_no_overlap_during_a_partition(service):
    """The job has the default grace period, which pawl must fit into the TTL."""

    def partition(_):
        isolate_backend(service("SELECT pid FROM pg_locks WHERE locktype = 'advisory' AND granted"))

    assert_no_overlap(service.url, partition, LOST, SHORT_TTL, "--on-lost=term", races_expiry=True)


# Guarantees: run-3
@pytest.mark.slow
@pytest.mark.backends("redis")
@pytest.mark.parametrize("resumed", ["supervisor", "frontend"])
def test_each_process_alone_gives_no_grace_after_the_expiry(service, resumed):
    """The other process stays stopped, so that it cannot kill the job instead."""
    job = Job(service.url, 20, "--grace=9s")
    pause(job.pids["frontend"])
    pause(job.pids["supervisor"])
    Client(service.url).acquire()

    with takes(at_most=6):
        resume(job.pids[resumed])
        wait_until(lambda: not Path(f"/proc/{job.pids['command']}").exists())
    resume(job.pids["frontend"])
    assert job.frontend.wait(PATIENCE) == LOST


# Guarantees: run-6
@pytest.mark.backends("postgresql")
def test_closed_session_ends_the_job_even_if_the_supervisor_is_stopped(service):
    for stopped in False, True:
        job = Job(service.url, ttl=3600)
        if stopped:
            pause(job.pids["supervisor"])
        service(
            "SELECT count(pg_terminate_backend(pid)) FROM pg_stat_activity "
            "WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()"
        )
        assert job.frontend.wait(PATIENCE) == LOST
        assert not Path(f"/proc/{job.pids['command']}").exists()


def test_descendants_are_ended_only_if_the_status_stands_for_a_signal(directory):
    last = 128 + signal.SIGRTMAX
    for status, is_signal in (1, False), (128, False), (129, True), (last, True), (last + 1, False):
        script = f"sleep 300 & echo $! >pid; exit {status}"
        frontend = background(PAWL, "run", "-u", f"file:{directory}", "n", "-c", script)
        assert frontend.wait(PATIENCE) == status

        descendant = int(Path("pid").read_text())
        assert Path(f"/proc/{descendant}").exists() != is_signal
        if not is_signal:
            os.kill(descendant, signal.SIGKILL)
