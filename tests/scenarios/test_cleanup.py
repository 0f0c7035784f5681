"""The harness leaves no process or directory behind, however a run ends."""

import json
import os
import signal
import subprocess
from pathlib import Path
from unittest import SkipTest

import pytest
from harness import process
from harness.servers import Etcd, PostgreSQL, Redis
from harness.timing import LONG_TTL, PATIENCE, let_pass, readable, wait_until

from . import naive, test_leases
from .stage import Stage
from .trace import Trace


def start_everything_and_hang():
    """The test below runs this function in a pytest of its own."""
    stage = Stage(test_leases.test_zombie.scenario, Trace("zombie", "pawl"))
    redis, etcd = Redis(), Etcd()
    PostgreSQL()
    paused = stage.client("A", redis.url)
    paused.acquire()
    paused.pause()

    jobs = test_leases.Jobs(stage)
    jobs.start("B", [process.PAWL, "run", "-u", etcd.url, naive.NAME, "--"])
    jobs.start("C", naive.EtcdctlLock.command(etcd, LONG_TTL))
    assert jobs.serve(until=lambda: len(jobs.holds) == 2)
    Path(os.environ["READY"]).touch()
    let_pass(LONG_TTL)


def descendants(pid):
    """Yield a descriptor for each descendant, which becomes readable when the process exits."""
    try:
        lists = [path.read_text() for path in Path(f"/proc/{pid}/task").glob("*/children")]
        yield os.pidfd_open(pid)
    except (FileNotFoundError, ProcessLookupError):
        return
    for child in " ".join(lists).split():
        yield from descendants(int(child))


@pytest.mark.parametrize(
    "name",
    [
        *(pytest.param(name, marks=pytest.mark.slow) for name in ["INT", "TERM", "HUP", "KILL"]),
        pytest.param("QUIT", marks=pytest.mark.full),
    ],
)
def test_signal_ends_all_processes_and_removes_all_files(name, directory):
    temporary, ready = process.temporary_directory(), directory / "ready"
    temporary.chmod(0o711)  # PostgreSQL runs as another user.
    run = process.background(
        "env",
        "--default-signal",
        f"TMPDIR={temporary}",
        f"READY={ready}",
        process.SOURCE / "tests/harness/run",
        "-o",
        "python_functions=start_everything",
        __file__,
        env=os.environ | {"PAWL_BUILD": str(process.BUILD)},
        stderr=subprocess.STDOUT,
    )
    wait_until(lambda: ready.exists() or run.poll() is not None, 3 * PATIENCE)
    assert ready.exists()

    exits = list(descendants(run.pid))
    for descriptor in exits:
        process.defer(os.close, descriptor)
    assert len(exits) > 10 and any(temporary.iterdir())

    run.send_signal(signal.Signals[f"SIG{name}"])
    assert run.wait(PATIENCE) != 0
    assert name == "KILL" or not any(temporary.iterdir())
    wait_until(lambda: len(readable(exits, 0)) == len(exits))  # One of them removes the files.
    assert not any(temporary.iterdir())


def test_default_directories_are_not_those_of_the_machine(monkeypatch):
    if not Path("/run/pawl-tests").exists():
        pytest.skip("needs root or user namespaces")
    monkeypatch.delenv("PAWL_URL", raising=False)
    holder = process.run(process.PAWL, "run", "own", process.PAWL, "who", "--json", "own")
    url = json.loads(holder)["url"]

    assert process.run("stat", "-f", "-c", "%T", url.removeprefix("file:")) == "tmpfs\n"


def test_missing_server_is_a_skip_and_a_failing_one_shows_its_log(directory, monkeypatch):
    program = directory / "redis-server"
    with monkeypatch.context() as patch, pytest.raises(SkipTest, match="redis-server is not"):
        patch.setenv("PATH", str(directory))
        Redis()

    program.write_text("#!/bin/sh\necho simulated startup failure\nexit 3\n")
    program.chmod(0o755)
    monkeypatch.setenv("PATH", str(directory), prepend=":")
    with pytest.raises(AssertionError, match="simulated startup failure"):
        Redis()
