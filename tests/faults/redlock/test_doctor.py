"""Injects one fault at a time, and checks that doctor reports exactly the expected findings."""

import time

import pytest
from faults.redlock.common import Client, Instances
from harness.servers import Redis
from harness.timing import SLACK, takes

LEVELS = "ok", "warning", "unsafe", "skipped", "note"
NO_VOTE = ["L01 warning", "L07 warning"]


def examine(client, wait=20):
    """Return the problems, and the text of all findings. Other tests cover the common checks."""
    findings = [each for each in client.findings(wait) if not each.id.startswith("C")]
    problems = [each for each in findings if each.level]
    assert len(problems) < len(findings) and all(each.reason and each.fix for each in problems)
    return (
        [f"{each.id} {LEVELS[each.level]}" for each in problems],
        "".join(f"{each.subject}: {each.observed}; {each.fix}\n" for each in findings),
    )


def assert_finds(redlock, problems, text, query="", wait=20):
    found, texts = examine(redlock.client(query, ttl=60), wait)
    assert sorted(found) == sorted(["L08 warning", *problems])  # The instances share a host.
    assert text in texts


@pytest.fixture(autouse=True)
def initialized(redlock):
    redlock.initialize(ttl=60)


@pytest.mark.parametrize(
    "command, problems, text",
    [
        ("PING", [], "quorum: 3 of 3 instances vote, 2 are needed"),
        ("CONFIG SET maxmemory-policy allkeys-lru", ["R03 warning"], "policy allkeys-lru"),
        (
            "CONFIG SET maxmemory 100mb maxmemory-policy allkeys-lru",
            ["R03 unsafe"],
            "maxmemory 104857600",
        ),
        ("SET pawl:%r junk", NO_VOTE, "the key 'pawl:%r' is damaged"),
    ],
    ids=["healthy", "eviction policy", "eviction", "damaged metadata"],
)
def test_setting_of_one_instance(redlock, command, problems, text):
    redlock.nodes[1](*command.split())
    assert_finds(redlock, problems, text)


# Guarantees: redlock-6
def test_recovered_instance_shows_its_voting_delay(redlock):
    redlock.flush(1)
    redlock.recover(1, redlock.client())
    assert_finds(redlock, NO_VOTE, "votes again in ")


def test_data_loss_on_a_majority_is_unsafe(redlock):
    redlock.flush(1, 2)
    assert_finds(
        redlock,
        ["L01 warning"] * 2 + ["L07 unsafe"],
        "does not vote; no quorum has the token counter; run pawl init URL --floor N",
    )


@pytest.mark.slow
def test_incomplete_first_start_is_explained(redlock):
    redlock.flush(0, 1, 2)
    redlock.nodes[1].kill()
    assert_finds(
        redlock,
        ["L01 warning"] * 3 + ["L07 unsafe"],
        "is empty and does not vote; a first start needs all instances",
        wait=5,
    )


@pytest.mark.parametrize(
    "fault, wait, text",
    [
        ("pause", 20, "timed out"),
        ("pause", 4, "quorum: 2 of 3 instances vote"),
        ("kill", 20, "quorum: 2 of 3 instances vote"),
    ],
)
def test_failed_instance_is_awaited_only_once(redlock, fault, wait, text):
    getattr(redlock.nodes[2], fault)()
    with takes(at_most=4 + SLACK):
        assert_finds(redlock, NO_VOTE, text, wait=wait)


def test_durable_without_appendfsync_always_is_unsafe(redlock):
    redlock.nodes[0]("CONFIG", "SET", "appendonly", "yes", "appendfsync", "everysec")
    assert_finds(
        redlock,
        ["L05 unsafe"] * 3,
        "appendonly yes, appendfsync everysec, durable=on",
        "durable=on",
    )


def test_failed_save_is_unsafe(redlock):
    redlock.nodes[1].break_saving()
    assert_finds(redlock, ["R06 unsafe"], ": failed;")


def test_replica_causes_a_warning(redlock):
    Redis().follow(redlock.nodes[0])
    assert_finds(redlock, ["L02 warning"], ": 1 replicas")


def test_clock_skew_causes_a_warning():
    redlock = Instances(skewed=True)
    redlock.initialize()
    redlock.nodes[2].shift_clock(30)
    assert_finds(redlock, ["L09 warning"], " is ahead of ")


def test_permissions_of_a_distant_instance_are_checked(redlock):
    redlock.nodes[2]("ACL", "SETUSER", "default", "-scan")
    redlock.proxies[2].replies.delay = 0.08
    assert_finds(redlock, ["R12 warning"], ": +scan;")


def test_long_lease_of_a_crashed_holder_causes_a_warning(redlock):
    redlock.send(range(3), "ZADD", "pawl:%r:leases", round(1000 * (time.time() + 1200)), "pawl:n")
    assert_finds(redlock, ["L10 warning"], "longest lease that may be held is 1")


def test_each_missing_permission_is_reported(redlock):
    needed = (
        "eval evalsha time mget getrange set setrange del pexpire pttl zadd zrem zrange "
        "zrank publish subscribe scan"
    ).split()
    levels = {"pexpire": "R12 unsafe", "zrange": "R12 unsafe", "scan": "R12 warning"}

    for revoked in *needed, "acl":
        for node in redlock.nodes:
            node.allow(
                "~pawl:* &pawl:* +info +get", *(f"+{name}" for name in needed), f"-{revoked}"
            )
        problems, texts = examine(client := Client(redlock.login_url("secret"), 60))
        client.close()

        expected = (
            f"+{revoked}; ACL SETUSER ... +{revoked}\n"
            if revoked in needed
            else "all required permissions are granted"
        )
        assert all(f"permissions at {redlock.address(i)}: {expected}" in texts for i in range(3))
        assert revoked not in levels or problems.count(levels[revoked]) == 3
