"""Torture runs, and proof that they can fail. docs/internals/testing.md describes them."""

import json
import os
import signal
import subprocess
from pathlib import Path

import pytest
from harness import libpawl, process
from harness.timing import PATIENCE, wait_until
from scenarios import history
from scenarios.history import Hold
from scenarios.torture import bank, deployments, schedule, workload
from scenarios.torture.__main__ import parse_arguments
from scenarios.torture.deployments import DEPLOYMENTS
from scenarios.torture.schedule import Fault
from scenarios.torture.workload import Options, torture

SEED = int(os.environ.get("PAWL_TEST_SEED", 0))
SECONDS = 120 if os.environ.get("PAWL_TEST_SOAK") else 24


def violations(result):
    print(json.dumps(result, indent=1))
    return {name for name, count in result["violations"].items() if count}


# --- pawl passes ---

# Each variant has its own seed, so that short runs cover different faults.
VARIANTS = {
    "locks": dict(seed=SEED + 1),
    "fence on the service": dict(seed=SEED + 2, fence="service"),
    "latency and many callers": dict(seed=SEED + 3, rtt=0.005, callers=16),
    "slots": dict(seed=SEED + 4, workload="slots", callers=4),
    "readers": dict(seed=SEED + 5, workload="readers", callers=4),
    "sets": dict(seed=SEED + 6, workload="sets", callers=4),
    "tickets": dict(seed=SEED + 7, workload="tickets", callers=4),
}


@pytest.mark.full
@pytest.mark.parametrize(
    "name, variant",
    [
        (name, variant)
        for name, deployment in DEPLOYMENTS.items()
        for variant in VARIANTS
        if (variant != "fence on the service" or deployment.dialect)
        and (variant != "readers" or deployment.has_shared_mode)
        and (variant != "tickets" or deployment.has_tickets)
    ],
)
def test_no_violation(name, variant):
    result = torture(Options(name, seconds=SECONDS, **VARIANTS[variant]))
    assert not violations(result)
    assert result["accepted"] > 0
    assert variant != "tickets" or result["adoptions"] > 0
    if variant == "locks" and issubclass(DEPLOYMENTS[name], deployments.Replicated):
        assert result["failovers"] > 0


@pytest.mark.slow
def test_no_violation_in_a_short_run_on_redis():
    result = torture(Options("redis", seconds=18, fence="service", rtt=0.002, callers=4))
    assert not violations(result)
    assert result["grants"] > 20 and result["accepted"] > 0 and result["faults"].total() > 3


@pytest.mark.slow
@pytest.mark.parametrize(
    "name, isolation",
    [
        ("postgresql", "read-committed"),
        ("postgresql", "serializable"),
        pytest.param("postgresql", "repeatable-read", marks=pytest.mark.full),
        *(
            pytest.param(name, "read-committed", marks=pytest.mark.full)
            for name in ["redis", "redlock", "etcd"]
        ),
    ],
)
def test_protected_table_keeps_its_total(name, isolation):
    result = bank.torture(Options(name, seconds=0, isolation=isolation))
    assert not violations(result)
    assert result["stale_refused"] > 0 and result["accepted"] > 0
    assert set(result["faults"]) == set(bank.FAULTS)


# --- broken locks and unprotected data fail ---


@pytest.mark.slow
def test_unprotected_table_loses_money():
    result = bank.torture(Options("postgresql", seconds=0, fence="none"))
    assert violations(result) == {"money_lost", "stale_accepted"}
    assert result["stale_refused"] == 0


@pytest.mark.slow
@pytest.mark.parametrize("fence", ["local", "none"])
def test_paused_holder_writes_unless_there_is_a_fence(fence):
    def has_made_a_stale_write():
        """That takes a paused client that holds a lock and has another write to make."""
        pauses = [Fault(0.5 + 2 * (index // 3), "pause", index, 1.8) for index in range(6)]
        result = torture(Options("redis", seconds=5, fence=fence), pauses)
        assert violations(result) <= ({"stale_accepted"} if fence == "none" else set())
        return result["violations"]["stale_accepted"] or result["stale_refused"]

    wait_until(has_made_a_stale_write, 5 * PATIENCE)


def lower_tokens(patch):
    token_at = libpawl.Lock.token_at
    patch(libpawl.Lock, "token_at", lambda lock, index: 2**53 - token_at(lock, index))


def repeat_tokens(patch):
    patch(libpawl.Lock, "token_at", lambda lock, index: 7)


def grant_every_request(patch):
    acquire = libpawl.Client.acquire
    patch(
        libpawl.Client,
        "acquire",
        lambda client, name, wait, **options: acquire(client, f"{name}-{os.getpid()}", wait),
    )


def never_release(patch):
    patch(libpawl.Lock, "abandon", lambda lock, wait=0: None)
    patch(workload, "RECOVERY", 0.1)
    patch(workload, "LEAK_WAIT", 0)


def crash_in_release(patch):
    patch(libpawl.Lock, "abandon", lambda lock, wait=0: wait and os._exit(1))


@pytest.mark.parametrize(
    "plant, expected",
    [
        (lower_tokens, {"token_regressions", "stale_accepted"}),
        (repeat_tokens, {"token_regressions"}),
        (grant_every_request, {"overlaps"}),
        (never_release, {"stuck", "leaked"}),
        (crash_in_release, {"crashes"}),
    ],
)
def test_planted_bug_is_found(monkeypatch, plant, expected):
    """The clients inherit the bug when they are forked. A stalled run may miss it."""
    plant(monkeypatch.setattr)
    wait_until(lambda: violations(torture(Options("file", seconds=0.5, fence="none"))) >= expected)


# --- what a fault excuses ---


def after_a_crash(holds, prefix="pawl:", kind="crash", **options):
    """Check a history in which the primary of the lock "a" crashed from 10 s to 11 s."""
    cluster = object.__new__(deployments.RedisCluster)
    slot = deployments.redis.crc.key_slot(f"{prefix}a".encode())
    cluster.prefix, cluster.ttl = prefix, 8
    cluster.injected = [Fault(0, kind, 0, 1, began=10, ended=11, hash_slots=[[slot]], **options)]
    result = history.check(holds, cluster.can_have_lost, cluster.can_be_outdated)
    return result.permitted_overlaps, result.counts


def hold(lock, start, end, **options):
    return Hold("w", 0, start, end, lock, requested=start, **options)


def slot(*arguments):
    return hold(*arguments, semaphore="a", slots=2)


def grant(token, requested, start, end):
    return Hold(f"w{token}", token, start, end, "a", requested=requested)


EXCUSES = {
    "only the locks of its shard": (
        [hold("a", 9, 13), hold("a", 12, 14), hold("b", 9, 13), hold("b", 12, 14)],
        1,
        "overlap",
    ),
    "no later overlap": ([hold("a", 20, 23), hold("a", 22, 24)], 0, "overlap"),
    "one excess holder": ([slot("a", 9, 14), slot("a#2", 9, 14), slot("a", 12, 14)], 1, None),
    "no second excess holder": (
        [slot("a", 9, 14), slot("a#2", 9, 14), slot("a", 12, 14), slot("a#3", 13, 14)],
        1,
        "over_limit",
    ),
    "no later excess holder": (
        [
            slot("a", 9, 14),
            slot("a", 12, 14),
            slot("a", 20, 24),
            slot("a#2", 21, 24),
            slot("a#3", 22, 24),
        ],
        1,
        "over_limit",
    ),
    "overlap of a lost grant that arrives late": (
        [grant(1, 9, 14, 15), grant(2, 12, 13, 15)],
        1,
        None,
    ),
    "no overlap once it would have expired": (
        [grant(1, 9, 20, 22), grant(2, 12, 13, 22)],
        0,
        "overlap",
    ),
    "token of a lost grant that arrives late": (
        [grant(1, 9, 14, 15), grant(2, 11, 12, 13)],
        0,
        None,
    ),
    "no lower token across it": ([grant(2, 7, 8, 9), grant(1, 7, 12, 13)], 0, "token_fell"),
    "no lower token after it": ([grant(2, 12, 13, 14), grant(1, 12, 15, 16)], 0, "token_fell"),
    "no lower token once it would have expired": (
        [grant(2, 11, 12, 13), grant(1, 9, 20, 21)],
        0,
        "token_fell",
    ),
    "no lower token for a later request": (
        [grant(2, 10, 10.2, 10.4), grant(1, 10.6, 12, 13)],
        0,
        "token_fell",
    ),
    "no lower token behind an excused one": (
        [grant(2, 7, 8, 9), grant(3, 11, 12, 13), grant(1, 7, 14, 15)],
        0,
        "token_fell",
    ),
}


@pytest.mark.parametrize("case", EXCUSES)
def test_crash_excuses(case):
    holds, permitted, violation = EXCUSES[case]
    assert after_a_crash(holds) == (permitted, {violation: 1} if violation else {})


@pytest.mark.parametrize(
    "kind, caused_failover, requested, counts",
    [
        ("hang", True, 12, {}),
        ("hang", True, 15, {"token_fell": 1}),
        ("hang", False, 12, {"token_fell": 1}),
        ("crash", True, 12, {"token_fell": 1}),
    ],
)
def test_only_a_replaced_primary_that_still_runs_excuses_a_lower_token(
    kind, caused_failover, requested, counts
):
    holds = [grant(2, 10, 10.5, 11), grant(1, requested, requested + 1, requested + 2)]
    assert after_a_crash(holds, kind=kind, caused_failover=caused_failover) == (0, counts)


def test_crash_excuses_the_grant_of_a_session_after_any_pause():
    standby = object.__new__(deployments.PostgreSQLStandby)
    standby.injected = [Fault(0, "crash", 0, 1, began=10, ended=10)]
    for requested, counts in (9, {}), (10.5, {"token_fell": 1}):
        holds = [grant(2, 11, 12, 13), grant(1, requested, 20, 21)]
        assert history.check(holds, standby.can_have_lost).counts == counts


def test_crash_excuses_all_locks_that_share_a_hash_slot():
    assert after_a_crash(EXCUSES["only the locks of its shard"][0], "{pawl}:") == (2, {})


@pytest.mark.full
def test_no_migration_starts_while_a_failover_is_pending():
    """A denied CLUSTER FAILOVER looks like one whose election has not started yet."""
    deployment = deployments.RedisSpread()
    for node in deployment.servers:
        node("ACL", "SETUSER", "default", "-cluster|failover")

    def is_past_its_duration():
        steps = deployment.switch(Fault(0, "switch", 0, 1))
        return next(steps, False) and next(steps)

    wait_until(is_past_its_duration)
    assert list(deployment.migrate(Fault(0, "migrate", 0, 1))) == []


# --- the command ---


def test_seed_selects_the_schedule():
    one, two, other = (list(schedule.draw(deployments.Etcd, seed, 300)) for seed in (4, 4, 5))
    assert len(one) > 100 and one == two != other


@pytest.mark.parametrize(
    "words, message",
    {
        "oracle": "oracle",
        "file --minutes 0.01": "from 0.1 to 10000",
        "file --seed -1": "from 0 to 9223372036854775807",
        "file --rtt 0.005": "--rtt needs",
        "redis --workload shop": "shop",
        "redis --fence dog": "dog",
        "redis --slots 2": "--slots needs",
        "redis --isolation serializable": "--isolation needs",
        "redlock --workload readers": "shared locks",
        "redis-sentinel --fence service": "--fence service needs",
        "file --workload bank": "cannot expire",
        "postgresql-standby --workload bank": "no failovers",
        "redis --workload bank --schedule": "do not apply",
        "redis --workload bank --isolation snapshot": "snapshot",
    }.items(),
)
def test_bad_arguments_are_refused(capsys, words, message):
    with pytest.raises(SystemExit):
        parse_arguments(words.split())
    assert message in capsys.readouterr().err.splitlines()[-1]


def start_command(*arguments, **options):
    """The command has no sanitizer runtime of its own, so it gets the one of this process."""
    libraries = [line.split()[-1] for line in Path("/proc/self/maps").read_text().splitlines()]
    runtime = next((each for each in libraries if "libasan" in each), "")
    environment = os.environ | {
        "PAWL_BUILD": str(process.BUILD),
        "TMPDIR": os.getcwd(),
        "LD_PRELOAD": runtime,
        "LSAN_OPTIONS": "detect_leaks=0",
    }
    return process.background(
        Path(__file__).with_name("torture") / "run",
        *arguments,
        env=environment,
        stdout=subprocess.PIPE,
        text=True,
        **options,
    )


@pytest.mark.slow
def test_command_prints_grants_faults_and_violations():
    command = start_command("file", "--minutes", 0.15, "--seed", 1)
    lines = [" ".join(line.split()) for line in command.communicate()[0].splitlines()]
    assert command.returncode == 0
    assert lines[0] == "torture file, 0.15 minutes, seed 1" and lines[-1] == "verdict ok"
    assert {"grants", "faults", "violations"} <= {line.split()[0] for line in lines}


@pytest.mark.slow
def test_signal_ends_the_command_and_removes_its_files(directory):
    command = start_command("file")
    wait_until(lambda: list(directory.glob("pawl-*/data-wal")) and list(directory.glob("*/lock1*")))
    command.terminate()
    command.communicate()  # The pipe stays open until all clients have ended.
    assert command.returncode == 128 + signal.SIGTERM
    assert not list(directory.glob("pawl-*"))
