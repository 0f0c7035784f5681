"""Wrong clocks of members, proxies and clients. See also tests/faults/token_clocks.bats."""

import email.utils
import re
import struct
import tempfile
import time

import pytest
from harness.command import doctor_problems, pawl, skewed_environment
from harness.process import PAWL, background
from harness.proxy import Proxy
from harness.timing import PATIENCE, TTL, wait_until

DAY, MONTH = 86400, 30 * 86400

# Field 2 (the ID) of a LeaseGrantResponse, followed by a TTL of one or two seconds.
LEASE_ID = re.compile(rb"(?<=\x10)[\x80-\xff]{6,8}[\x01-\x7f](?=\x18[\x01\x02])")


def now_us():
    return time.time_ns() // 1000


def relay(etcd, start_error_ms=0, date_error=0):
    """Return the URL of a proxy that shifts the start time in the IDs of short leases.

    The clock of etcd itself cannot be shifted, because Go programs do not read it through libc.
    Like an Envoy sidecar, the proxy refuses HTTP/1.0, with a Date that is `date_error` ahead.
    """

    def shift(match):
        length = len(match[0])
        lease = sum((byte & 0x7F) << 7 * i for i, byte in enumerate(match[0]))
        if (now_us() // 1000 - (lease >> 8)) % 2**40 < 1000 * DAY:  # Otherwise pawl chose the ID.
            lease += start_error_ms << 8
        return bytes(lease >> 7 * i & 0x7F | (i < length - 1) << 7 for i in range(length))

    def rewrite(data):
        if not data.startswith(b"HTTP/1."):
            return LEASE_ID.sub(shift, data)
        date = email.utils.formatdate(time.time() + date_error, usegmt=True)
        return f"HTTP/1.1 426 Upgrade Required\r\nDate: {date}\r\n\r\n".encode()

    proxy = Proxy(etcd)
    proxy.replies.rewrite = rewrite
    return proxy.url


def token(url, *arguments, **options):
    return int(
        pawl(
            "run",
            "-q",
            "-w",
            "60s",
            "-u",
            url,
            *arguments,
            "job",
            "printenv",
            "PAWL_TOKEN",
            stderr=None,
            **options,
        )
    )


def healthy_token(url, last):
    """A correct client gets a token that has risen, is not ahead, and passes a new fence."""
    result = token(url, "--seal", tempfile.mkdtemp(dir="."))
    assert last < result <= now_us()
    return result


# Guarantees: etcd-14
def test_client_that_is_ahead_does_not_move_the_base_even_if_its_proxy_agrees(etcd):
    last, base = token(etcd.url), etcd.get("/locks/%token")
    token(relay(etcd, date_error=MONTH), env=skewed_environment(MONTH))
    assert etcd.get("/locks/%token") == base
    healthy_token(etcd.url, last)


# Guarantees: etcd-14
def test_member_with_a_wrong_clock_does_not_affect_tokens(etcd):
    last = token(etcd.url)
    for offset in MONTH, -MONTH:
        last = healthy_token(relay(etcd, 1000 * offset), last)


def test_advance_needs_a_target_if_the_member_has_run_for_long(etcd):
    token(etcd.url)
    since, base, identity = etcd.get("/locks/%token")[0]["value"].split(" ", 2)
    age = MONTH * 10**6
    etcd.put("/locks/%token", f"{int(since) - age} {int(base) - age} {identity}")

    url = relay(etcd, -1000 * MONTH)
    assert "pass --to $(date +%s%6N)" in pawl("token", "advance", url, status=119)
    pawl("token", "advance", url, "--to", last := now_us(), env=skewed_environment(MONTH))
    healthy_token(url, last)
    assert '"clock":null' in pawl("token", "show", "--json", etcd.url)


def test_doctor_reports_a_start_in_the_future_and_lease_ids_of_another_layout(etcd):
    token(etcd.url)
    assert not any("E16" in problem for problem in doctor_problems(etcd.url))

    ahead = relay(etcd, 1000 * MONTH)
    pawl("token", "advance", ahead, status=119)
    assert "E16 warning" in doctor_problems(ahead)

    other_layout = relay(etcd, 1 << 40)  # This changes only the bits of the member ID.
    assert "does not have etcd's layout" in pawl("doctor", other_layout, status=None)


# Guarantees: etcd-2
@pytest.mark.slow
def test_holder_keeps_its_lock_while_the_clocks_of_clients_jump(etcd, directory):
    environment = skewed_environment(0)
    holder = background(
        PAWL,
        "run",
        "-t",
        f"{TTL}s",
        "-u",
        etcd.url,
        "job",
        "sh",
        "-c",
        "touch held; while [ -e held ]; do sleep 0.1; done",
        env=environment,
    )
    wait_until((directory / "held").exists)

    for offset in DAY, -DAY:  # The two waits together exceed the TTL.
        with open(environment["PAWL_TEST_SKEW"], "r+b") as clock:
            clock.write(struct.pack("q", 1000 * offset))
        pawl("run", "-w", "5s", "-u", etcd.url, "job", "true", status=124, env=environment)
    (directory / "held").unlink()
    assert holder.wait(PATIENCE) == 0
