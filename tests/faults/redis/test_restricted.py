"""Redis and Redlock on servers that restrict scripts or INFO. The managed services are emulated."""

import re
from concurrent.futures import ThreadPoolExecutor

import pytest
from faults.redis.emulators import Managed, assert_fence_rejects_stale_tokens, holding
from faults.redis.common import join_queue, now_us
from harness.command import doctor_problems, pawl, pawl_json, skewed_environment
from harness.process import PAWL
from harness.proxy import Proxy
from harness.servers import Redlock

pytestmark = pytest.mark.command

HOUR_US = 3600 * 10**6
NOT_DANGEROUS = "~* &* +@all -@dangerous"


@pytest.fixture
def limited(server):
    return server.allow(NOT_DANGEROUS)


def token(url, *options):
    return int(
        pawl("run", "-u", url, "-w", "60s", *options, "n", "printenv", "PAWL_TOKEN", stderr=None)
    )


def rule(url):
    [finding] = [each for each in pawl_json("doctor", url, status=None) if each["id"] == "R16"]
    return finding["about"].split()[0]


def store_old_counter(server):
    """Store a counter of the count rule, as a former primary with a fast clock would leave it."""
    run_id, last = "a" * 40, now_us() + HOUR_US
    server("FLUSHALL")
    server("SET", "pawl:%n", f"{run_id} {'0' * 40} {last - 2 * HOUR_US} -1")
    server("SET", f"pawl:%n:{run_id}", last)
    return last


@pytest.mark.parametrize(
    "restrictions, expected_rule",
    [
        ("INFO", "clock"),
        ("TIME", "count"),
        ("keys", "count"),
        ("master_replid2", "clock"),
        ("run_id", "clock"),
        ("INFO TIME keys run_id", "clock"),
        ("ACL", "clock"),
    ],
)
def test_locks_and_fences_work(server, limited, restrictions, expected_rule, monkeypatch):
    url = limited
    if restrictions != "ACL":
        url = Managed(server, restrictions=restrictions.split()).url
    monkeypatch.setenv("PAWL_URL", url)

    first = token(url)
    server("FLUSHALL")
    assert first < token(url)
    old = store_old_counter(server)
    restricted = token(url)
    last = token(server.url)
    assert old < restricted < last
    pawl("token", "advance", "--to", last + HOUR_US)
    assert token(url, "-s") > last + HOUR_US
    assert rule(url) == expected_rule

    for mode in [], ["-s"]:
        with ThreadPoolExecutor() as pool, holding("n") as first:
            pawl("run", "-n", *mode, "n", "true", status=123)
            second = join_queue(server, lambda: pool.submit(token, url, *mode))
        assert second.result() > first

    with holding("-s", "n"), holding("-s", "n"):
        assert pawl("who", "n").count("(shared)") == 2
    pawl("run", "--receipt", "receipt", "other", PAWL, "break", "-u", url, "other", status=122)
    assert_fence_rejects_stale_tokens(url)


# Guarantees: redis-6
def test_correctness_refuses_the_clock_rule_unless_the_url_accepts_it(server, limited, directory):
    def refuses(url, *options):
        return pawl("run", "-u", url, *options, "n", "touch", "ran", status=119)

    correctness = "--for", "correctness", "--seal", server.url
    first = token(server.url, *correctness)
    assert "token=clock" in refuses(limited, *correctness)
    refuses(f"{limited}?token=count")
    assert "R16 unsafe" in doctor_problems(*correctness, limited)
    assert rule(server.url) == "count"

    assert token(f"{limited}?token=clock", *correctness) > first
    refuses(server.url, *correctness)
    assert not (directory / "ran").exists()


def test_doctor_reports_the_clock_rule_without_selecting_it(server, limited):
    assert {"R16 warning", "R03 unseen"} <= doctor_problems(limited)
    assert not any("R16" in problem for problem in doctor_problems(f"{limited}?token=clock"))
    assert "clock rule" in pawl("doctor", f"{limited}?token=clock", status=None)
    assert server("DBSIZE") == 0


def test_switch_to_the_clock_rule_warns_and_token_advance_reverses_it(server, limited):
    first = token(server.url)
    output = pawl("run", "-u", limited, "n", "printenv", "PAWL_TOKEN")
    second = int(re.search(r"^\d+$", output, re.M)[0])
    assert second > first and "clock rule" in output
    assert rule(server.url) == "clock"

    pawl("token", "advance", f"{limited}?token=count", status=119)
    pawl("token", "advance", f"{server.url}?token=count")
    assert token(f"{server.url}?token=count") > second


def test_wrong_client_clock_does_not_reach_the_tokens_of_a_server_without_time(server):
    url, environment = server.allow(NOT_DANGEROUS, "-time"), skewed_environment(30 * 86400)
    assert "a day apart" in pawl("run", "-u", url, "n", "true", env=environment, status=119)


def test_doctor_warns_that_redis_6_ignores_min_replicas_to_write_in_scripts(server):
    proxy = Proxy(server)
    proxy.replies.rewrite = lambda data: re.sub(
        rb"redis_version:\d\.\d", b"redis_version:6.2", data
    )
    server("CONFIG", "SET", "min-replicas-to-write", 1)
    assert "R18 warning" in doctor_problems(proxy.url, wait=4)


def managed_redlock(*restrictions):
    redlock = Redlock()
    return redlock.url_at([Managed(node, restrictions=restrictions).port for node in redlock.nodes])


def test_redlock_declares_every_key_and_needs_no_second_replication_id():
    url = managed_redlock("keys", "master_replid2")
    pawl("init", url)
    pawl("run", "-u", url, "-w", "60s", "n", PAWL, "ls", "-u", url)


@pytest.mark.parametrize("restriction", ["INFO", "TIME", "run_id"])
def test_redlock_refuses_a_server_that_cannot_reveal_data_loss(restriction, monkeypatch):
    monkeypatch.setenv("PAWL_URL", managed_redlock(restriction))
    for command in "run n true", "init", "who n":
        assert "use redis://" in pawl(*command.split(), status=119)


def test_redlock_tells_a_user_without_info_which_permission_is_missing():
    redlock = Redlock()
    for node in redlock.nodes:
        node.allow(NOT_DANGEROUS)
    assert "'info'" in pawl("run", "-u", redlock.login_url("secret"), "n", "true", status=125)
