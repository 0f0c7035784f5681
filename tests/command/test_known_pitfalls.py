"""Failures that are known from other lock tools."""

import os
import struct
import subprocess
import time
from pathlib import Path

import pytest
from harness.command import pawl, skewed_environment
from harness.libpawl import Client
from harness.process import PAWL, background, run
from harness.proxy import Proxy
from harness.servers import Redis
from harness.timing import PATIENCE, TTL, let_pass, wait_until


# Guarantees: run-1
@pytest.mark.parametrize(
    "fault",
    [
        "no memory",
        "no replica",
        "missing permission",
        "no such user",
        "another type",
        "slow replies",
        "paused server",
        "connection refused",
    ],
)
def test_error_is_reported_and_the_command_does_not_run(fault, directory):
    """Treating an error of the server as success would run the command without the lock."""
    server = Redis()
    url, status, wait = server.url, 120, "1500ms"
    Client(url).cycle()
    match fault:
        case "no memory":
            server("CONFIG", "SET", "maxmemory", 1)
        case "no replica":
            server("CONFIG", "SET", "min-replicas-to-write", 1)
        case "missing permission":
            url = server.allow("~pawl:* &pawl:* +info +evalsha +eval +time +get")
            status = 125
        case "no such user":
            url = server.login_url("secret")
            status = 125
        case "another type":
            server("HSET", "pawl:n", "a", "b")
            status, wait = 119, "60s"
        case "slow replies":
            proxy = Proxy(server)
            url, proxy.replies.delay = proxy.url, PATIENCE
        case "paused server":
            server.pause()
        case "connection refused":
            server.kill()

    assert pawl("run", "-w", wait, "-u", url, "n", "touch", "ran", status=status)
    assert not (directory / "ran").exists()


# Guarantees: file-2 redis-2
@pytest.mark.slow
def test_client_clocks_affect_neither_holders_nor_waiters(directory):
    """Using the client's wall clock for leases would expire locks or end waits early."""
    environment = skewed_environment(180)
    assert int(run("date", "+%s", env=environment)) > time.time() + 120

    def start(url, *arguments):
        return background(PAWL, "run", "-u", url, *arguments, env=environment)

    urls = [f"file:{directory}", Redis().url]
    script = "touch $0; until [ -e go ]; do sleep 0.1; done"
    holders = [
        start(url, "-t", f"{TTL}s", "--on-lost", "kill", "n", "sh", "-c", script, f"up{i}")
        for i, url in enumerate(urls)
    ]
    wait_until(lambda: len(list(directory.glob("up?"))) == 2)

    wait_ends = time.monotonic() + 2 * TTL + 1
    waiters = [start(url, "-w", f"{2 * TTL + 1}s", "n", "touch", "ran") for url in urls]
    for offset, duration in (180, 0), (-3600, TTL), (3600, TTL), (0, TTL / 2):
        with open(environment["PAWL_TEST_SKEW"], "r+b") as file:
            file.write(struct.pack("q", 1000 * offset))
        let_pass(duration)
        assert all(Client(url).is_busy() for url in urls)
        assert all(each.poll() is None for each in waiters) or time.monotonic() > wait_ends

    assert [waiter.wait(PATIENCE) for waiter in waiters] == [124, 124]
    assert not Path("ran").exists()
    Path("go").touch()
    assert [holder.wait(PATIENCE) for holder in holders] == [0, 0]


def test_first_status_message_names_the_holder_even_if_the_server_is_slow():
    server = Redis()
    Client(server.url).acquire()
    proxy = Proxy(server)
    proxy.requests.delay = 0.2

    waiter = background(
        PAWL,
        "run",
        "-v",
        "-w",
        "60s",
        "-u",
        proxy.url,
        "n",
        "true",
        stderr=subprocess.PIPE,
        text=True,
    )
    message = next(line for line in waiter.stderr if "n: waiting " in line)
    assert f"(pid {os.getpid()}," in message


@pytest.mark.slow
@pytest.mark.parametrize("subcommand, job", [("run", ["true"]), ("hold", [])])
def test_set_that_runs_out_of_time_blames_no_holder(subcommand, job):
    server = Redis()
    proxy = Proxy(server)
    proxy.replies.delay = 0.1
    server("SET", "pawl:z", "the set never gets as far as this name")
    also = [f"--also=item{i}" for i in range(100)]

    output = pawl(
        subcommand,
        "-u",
        proxy.url,
        "-w",
        "1s",
        *also,
        "z",
        *job,
        status=124,
        input=None,
        stdin=subprocess.DEVNULL,
    )
    assert "pawl: z: timed out after acquiring" in output
    assert "held by" not in output
