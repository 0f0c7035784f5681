"""`pawl run` starts no command that it could not stop in time."""

import signal
import subprocess
from pathlib import Path

from harness.command import pawl
from harness.libpawl import Client
from harness.process import BUILD, PAWL, background, run
from harness.proxy import Proxy
from harness.servers import Redis
from harness.timing import PATIENCE, wait_until


def status_of(process):
    return Path(f"/proc/{process.pid}/status").read_text()


def test_every_descriptor_limit_runs_the_command_or_gives_an_error():
    url = Redis().url
    errors = ""
    for limit in range(5, 40):
        name = f"job{limit}"
        command = [
            "prlimit",
            f"--nofile={limit}",
            PAWL,
            "run",
            "-n",
            "-u",
            url,
            name,
            "touch",
            name,
        ]
        result = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE)
        assert Path(name).exists() == (result.returncode == 0), result
        if result.returncode == 0:
            break
        assert result.stderr, result
        errors += result.stderr

    assert result.returncode == 0
    assert "too few file descriptors remain to supervise" in errors


def test_grant_that_leaves_no_time_for_the_grace_period_is_refused():
    def delay_grant(reply):
        proxy.replies.delay = 1.5 if reply.startswith(b"$16") else 0
        return reply

    proxy = Proxy(Redis())
    proxy.replies.rewrite = delay_grant
    output = pawl("run", "-u", proxy.url, "-t2s", "--grace=850ms", "n", "touch", "ran", status=120)
    assert "granted too late" in output
    assert not Path("ran").exists()


def test_waiter_that_is_killed_just_after_its_grant_frees_the_lock():
    """The supervisor waits for the frontend to clear its status, which a dead one never does."""

    def kill_after_grant(reply):
        if any(earlier.startswith(b"$16") for earlier in replies):
            frontend.kill()
            frontend.wait()
        replies.append(reply)
        return reply

    server = Redis()
    proxy, client, replies = Proxy(server), Client(server.url), []
    lock = client.acquire()
    with open("log", "w") as log:
        options = "-v", "-t5m", "--once-per=1h"  # The read of the record follows the grant.
        frontend = background(
            PAWL, "run", "-u", proxy.url, *options, "n", "touch", "ran", stderr=log
        )
    wait_until(lambda: "held by" in Path("log").read_text())

    proxy.replies.rewrite = kill_after_grant
    lock.release()
    assert frontend.wait(PATIENCE) == -signal.SIGKILL
    client.cycle()
    assert not Path("ran").exists()


def test_wait_ends_only_for_a_signal_that_asks_pawl_to_exit(directory):
    url = f"file:{directory}"
    holder = Client(url)
    holder.acquire()

    def start_waiter():
        waiter = background(PAWL, "run", "-u", url, "n", "true")
        wait_until(lambda: len(holder.inspect("n")) == 2)
        return waiter

    harmless = "USR1", "USR2", "PIPE", "CHLD", "CONT", "URG", "WINCH", "RTMIN", "RTMAX"
    for name in "HUP", "QUIT", "ALRM", "VTALRM", "SYS":
        waiter, fatal = start_waiter(), signal.Signals[f"SIG{name}"]
        for other in harmless:
            waiter.send_signal(signal.Signals[f"SIG{other}"])
        wait_until(lambda: "ShdPnd:\t0000000000000000" in status_of(waiter))
        waiter.send_signal(fatal)
        assert waiter.wait(PATIENCE) == 128 + fatal


def test_failed_flock_is_not_taken_for_a_grant_or_a_busy_lock():
    Path("path").touch()
    deny = BUILD / "tests/command/deny_syscall", "flock"
    output = run(*deny, PAWL, "run", "./path", "touch", "ran", check=False)
    assert "cannot lock" in output
    assert "Operation not permitted" in output
    assert not Path("ran").exists()
