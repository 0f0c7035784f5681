"""The first start, and the recovery of instances that lost their data."""

import contextlib
import re
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from faults.redis.common import fails, now_us, warnings
from faults.redis.probe import OK, Probe
from faults.redlock.common import FIRST_START, PATIENT, Client, Instances, metadata
from harness.command import pawl
from harness.libpawl import LOST, Error, Invalid, Unreachable, Unsafe
from harness.servers import Redis
from harness.timing import PATIENCE, SLACK, TTL, let_pass, takes, wait_until

DAY = 86400


@pytest.fixture
def events():
    return []


def await_warning(events, text):
    wait_until(lambda: any(text in message for message in warnings(events)), SLACK)


def restart_with_data(*nodes):
    for node in nodes:
        node("SAVE")
        node.restart()


def try_once(client):
    return client.acquire(wait=0)


# Guarantees: redlock-3 redlock-6
@pytest.mark.slow
def test_emptied_instance_votes_after_the_longest_ttl_of_any_client(redlock, events):
    token = redlock.client(ttl=TTL + 1).must_cycle()
    client = redlock.client(PATIENT, TTL, observe=events.append)
    votes_at = time.monotonic() + TTL + 1
    redlock.nodes[1].restart()
    redlock.recover(1, client)
    await_warning(events, f"lost data and will vote again in {TTL + 1} s")

    redlock.nodes[0].pause()  # A quorum now needs the recovered instance.
    try:
        try_once(client).release()
        assert time.monotonic() >= votes_at
    except Unreachable as error:
        assert time.monotonic() >= votes_at or (
            "no quorum: 1 of 3" in str(error) and "lost its data and votes again in " in str(error)
        )
    assert client.must_cycle() > token
    assert time.monotonic() >= votes_at


# Guarantees: redlock-4
@pytest.mark.slow
def test_held_lock_survives_a_recovery(redlock, events):
    """No other client may acquire it, before or after the recovered instance starts to vote."""

    def votes_again():
        assert not contender.attempt()
        contender.must_cycle("another")
        return redlock.nodes[1]("EXISTS", "pawl:%c:another")

    lock = redlock.hold(redlock.client(PATIENT, TTL, observe=events.append))
    contender = redlock.client(ttl=TTL)
    redlock.nodes[1].restart()
    redlock.recover(1, contender)
    wait_until(votes_again)

    assert not any(contender.attempt() for _ in range(20))
    assert LOST not in [event.type for event in events]
    lock.verify()
    lock.release()
    contender.must_cycle()


# Guarantees: redlock-7 redlock-9
@pytest.mark.slow
def test_restart_of_a_majority_requires_a_floor_or_durable_data(redlock):
    floor = redlock.client().must_cycle() + 1000
    for node in redlock.nodes[:2]:
        node.restart()
    client = redlock.client(PATIENT)
    for operation in try_once, Client.init:
        with fails(Unsafe):
            operation(client)

    # The result is final. A repetition on a new connection could time out and replace it.
    connections = redlock.proxies[2].connections
    with fails(Unsafe, "pawl init --floor"):
        client.advance_tokens(floor)
    assert redlock.proxies[2].connections <= connections + 1

    with fails(Invalid, "is more than ten years ahead of this clock"):
        client.init_above(2**53 - 1)
    client.init_above(floor)
    token = redlock.warm_up(client).must_cycle()
    assert token > floor

    restart_with_data(*redlock.nodes)
    with fails(Unsafe, "was restarted"):
        try_once(redlock.client(PATIENT))
    durable = redlock.client(f"durable=on&{PATIENT}")
    durable.cycle("restarted", wait=0)  # There is no voting delay.
    assert durable.must_cycle() > token


@pytest.mark.slow
def test_late_instance_decides_between_unsafe_and_success(redlock):
    """The first two replies are a quorum of replies, but only the third one decides the result."""
    admin = redlock.client(PATIENT)
    admin.init()
    admin.init_above(1)  # After the first epoch, no client waits for a possible first start.

    redlock.flush(1, 2)
    redlock.proxies[2].replies.delay = 0.2
    for operation in (
        lambda client: client.advance_tokens(1),
        Client.tokens,
        Client.init,
        lambda client: client.inspect(None),
        try_once,
    ):
        with fails(Unsafe):
            operation(redlock.client())

    admin.init_above(1)
    redlock.flush(1)
    client = redlock.client()
    client.tokens()
    client.inspect(None)


def test_promotion_without_a_restart_is_detected(redlock, events):
    """The instance keeps its run ID. A new client must still notice it in its first acquisition."""
    redlock.initialize(ttl=60)
    redlock.nodes[2].demote()
    redlock.nodes[2].promote()
    redlock.client(PATIENT, 60, observe=events.append).must_cycle()
    await_warning(events, "lost data and will vote again in 60 s")


def test_recovery_works_while_another_instance_hangs():
    redlock = Instances(5)
    client = redlock.warm_up(redlock.client())
    redlock.nodes[3].pause()
    redlock.flush(1)

    def metadata_after_cycle():
        if not client.cycle(wait=0):
            return None
        return metadata(redlock.nodes[1])

    wait_until(metadata_after_cycle)


def test_slow_instance_is_recovered(redlock):
    """The client never waits for a slow instance, so only stale replies reveal the data loss."""
    client = redlock.warm_up(redlock.client())
    redlock.proxies[2].replies.delay = 0.12
    for _ in range(100):
        client.must_cycle()

    redlock.flush(2)
    with takes(at_most=15 + SLACK):
        redlock.recover(2, client)


def test_hung_empty_instance_does_not_delay_every_request(redlock):
    redlock.initialize()
    redlock.flush(1)
    client = redlock.client(ttl=10)
    client.connect()
    redlock.nodes[1].pause()

    with takes(at_most=4 + SLACK):
        for _ in range(20):
            client.must_cycle()
            let_pass(0.05)  # Spread the cycles over several recovery intervals.


# Guarantees: redlock-3 redlock-9
def test_durable_does_not_trust_a_promoted_replica(redlock):
    client, replica = redlock.warm_up(redlock.client()), Redis()
    replica.follow(redlock.nodes[2])
    replica.promote()  # It misses all later writes.
    redlock.proxies[1].disconnect()
    lock = client.must_acquire()

    url = redlock.url_at([redlock.nodes[0].port, redlock.nodes[1].port, replica.port])
    with fails(Error):
        Client(f"{url}?durable=on").acquire(wait=3)
    assert lock.held


# Guarantees: redlock-7
def test_total_data_loss_restarts_tokens_from_the_clock(redlock, events):
    before = redlock.warm_up(redlock.client()).must_cycle()
    redlock.await_key("n", exists=False)
    redlock.flush(0, 1, 2)

    client = redlock.client(observe=events.append)
    assert before < now_us() <= client.must_cycle() <= now_us() + 2 * 10**6
    await_warning(events, FIRST_START)
    client.must_cycle()
    assert sum(FIRST_START in message for message in warnings(events)) == 1


def test_init_reports_a_voting_delay(redlock):
    client = redlock.client("instance-timeout=10000")
    assert FIRST_START in client.init()
    redlock.hold(client)
    redlock.nodes[1].restart()

    for _ in range(2):  # On a busy machine, init may skip an instance that appears slow.
        warning = wait_until(client.init)
        assert f"{redlock.address(1)} votes again in " in warning
        assert "a client may still hold a lock from before the data loss" in warning
    client.init_above(1)
    assert client.init() == ""


# Guarantees: redlock-7
@pytest.mark.slow
def test_floor_is_refused_while_an_intact_quorum_may_exist(redlock):
    """An unreachable instance may have the highest token and a held lock. It can be ignored only if
    a majority is known to have lost its data."""
    lock, other = redlock.hold(redlock.client()), redlock.client()
    redlock.proxies[1].disconnect()
    redlock.nodes[2].restart()
    for operation in (
        lambda: other.advance_tokens(1, 5),
        lambda: other.init_above(lock.token, 5),
        lambda: try_once(other),
        lambda: lock.verify(5),
    ):
        with fails(Unreachable):
            operation()

    redlock.nodes[0].restart()
    with fails(Unreachable, "pawl init --floor"):
        other.init(5)
    with fails(Unreachable):
        other.advance_tokens(1, 5)
    other.init_above(lock.token)
    assert other.must_cycle() > lock.token


# Guarantees: redlock-8
def test_floor_ends_the_voting_delay(redlock, events):
    """Two instances restart empty in turn, which blocks all locks while a lease may be held."""
    client = redlock.client(PATIENT, DAY, observe=events.append)
    client.init()
    lock = redlock.hold(client, "held")
    await_warning(events, f"cannot vote until this lease of {DAY} s ends")
    for index in 0, 1:
        redlock.nodes[index].restart()
        redlock.recover(index, client)
    lock.abandon(wait=1)

    with fails(Unreachable, "pawl init --floor"):
        try_once(client)
    with contextlib.suppress(Error):
        client.advance_tokens(lock.token + 1000, wait=5)
    with fails(Unreachable):
        try_once(client)

    client.init_above(lock.token)
    assert client.must_cycle() > lock.token


def test_floor_does_not_cover_a_later_data_loss(redlock):
    """An instance is emptied a second time while init --floor waits for a hung instance."""
    client, emptied = redlock.warm_up(redlock.client(ttl=60)), redlock.nodes[0]
    emptied("FLUSHALL")
    redlock.nodes[2].pause()
    with ThreadPoolExecutor() as pool:
        init = pool.submit(redlock.client().init_above, 1)
        redlock.await_key("%r:mark", [0])  # The first request of init writes it.
        emptied("FLUSHALL")
        redlock.nodes[2].resume()
    init.result()

    assert not metadata(emptied)
    redlock.recover(0, client)
    assert int(metadata(emptied)["votes_at"])


# Guarantees: redlock-14
@pytest.mark.slow
def test_held_lock_is_never_listed_as_free(redlock):
    def assert_state_is_unknown():
        with ThreadPoolExecutor(4) as pool:
            calls = [pool.submit(observer.inspect, name, 5) for name in ("n", None)]
            commands = [
                pool.submit(pawl, *words, "-u", redlock.url, status=120)
                for words in (["who", "n"], ["ls"])
            ]
        assert all(isinstance(call.exception(), Unreachable) for call in calls)
        assert all(command.result() for command in commands)

    observer = redlock.client("instance-timeout=10000")
    redlock.hold(redlock.client())
    redlock.nodes[2]("SET", "pawl:n", "foreign")  # This prevents a repair.
    assert len(observer.inspect()) == 1 and not observer.inspect("free")

    redlock.flush(1)
    assert_state_is_unknown()  # Only one of the two voters has the lock.
    redlock.proxies[0].disconnect()
    assert_state_is_unknown()  # Only one voter is reachable.


def test_read_only_operations_neither_initialize_nor_recover(redlock, events):
    client = redlock.client("instance-timeout=10000", observe=events.append)
    assert client.inspect() == client.inspect(None) == []
    assert client.tokens().last == 0 < client.tokens().clock_us
    assert not any(node("DBSIZE") for node in redlock.nodes)
    assert FIRST_START in client.init()

    redlock.flush(0, 1, 2)
    events.clear()
    client.doctor()
    await_warning(events, FIRST_START)
    client.close_patiently()

    redlock.flush(1)
    other = redlock.client("instance-timeout=10000")
    other.inspect()
    assert other.tokens().last > 0
    assert not redlock.nodes[1]("DBSIZE")


def test_init_fails_without_a_quorum_of_voters(redlock):
    client = redlock.hold(redlock.client()).client
    redlock.flush(1)
    redlock.recover(1, client)
    redlock.nodes[2].kill()
    with fails(Unreachable, "1 of 3 instances vote, 2 are needed", "votes again in "):
        redlock.client().init(wait=3)


# Guarantees: redlock-7
def test_restarted_instances_are_not_taken_for_a_first_start(redlock):
    idle = redlock.client(PATIENT)
    idle.connect()  # It last sees the instances when they are empty.
    holder = redlock.warm_up(redlock.client())
    redlock.send(range(3), "SAVE")
    holder.must_acquire()

    redlock.restart()
    with fails(Unsafe):
        try_once(idle)


def test_extension_follows_a_new_epoch(redlock, events):
    lock = redlock.hold(redlock.client(observe=events.append), fixed=True)
    lock.extend(700)
    redlock.flush(1)
    redlock.recover(1, redlock.client())

    lock.extend(8000)
    await_warning(events, "cannot vote until this lease of 8000 s ends")


@pytest.mark.parametrize("operation", ["acquire", "renew", "verify"])
def test_request_is_sent_four_times_if_the_epoch_keeps_changing(redlock, operation):
    def replace_vote(vote):
        votes.append(vote)
        if len(votes) > 100:  # A client without a limit would hang the test.
            return vote[0]
        return f"${1 + len(epoch)}\r\nE{epoch}\r\n".encode()

    redlock.initialize()
    probe = Probe(f"{redlock.url}?instance-timeout=10000", backend="redlock")
    lock = probe.hold(fixed=True)
    redlock.await_key("n")
    votes, epoch = [], metadata(redlock.nodes[0])["epoch"]
    for proxy in redlock.proxies:
        proxy.replies.rewrite = lambda data: re.sub(rb"\$\d+\r\n[SG]\d.*\r\n", replace_vote, data)

    assert probe.run(operation, [lock]) != [OK]
    wait_until(lambda: len(votes) >= 4 * 3)
    assert len(votes) < 5 * 3  # One vote of the first acquire may have been late.


def test_long_leases_that_have_ended_do_not_delay_voting(redlock):
    holder = redlock.client(PATIENT, DAY)
    holder.must_cycle("released")
    lock = redlock.hold(holder, fixed=True)
    lock.extend(DAY)
    lock.release_after(DAY)
    redlock.await_key("%r:leases", exists=False)  # The calls wait only for a quorum.

    client = redlock.client(PATIENT)
    for node in redlock.nodes[:2]:  # A quorum then needs one of them.
        node.restart()
        client.init()
        assert metadata(node)
    client.cycle("other", wait=PATIENCE)


# Guarantees: redlock-9
def test_held_lock_survives_a_durable_restart_of_a_majority(redlock):
    lock = redlock.hold(redlock.client("durable=on"), fixed=True)
    restart_with_data(*redlock.nodes[:2])
    lock.extend(600)
    restart_with_data(*redlock.nodes[1:])
    lock.verify()
    lock.release()


# Guarantees: redlock-3
def test_interrupted_recoveries_advance_at_most_one_epoch(redlock):
    """An instance that is two epochs ahead could vote, lose its data and be restored in a lower
    epoch. Its forgotten vote would count when the others reach the higher one."""

    def lead():
        first, second = (int(metadata(node)["epoch"][:16]) for node in redlock.nodes[:2])
        return first - second

    client = redlock.client(PATIENT)
    client.init()

    # Each recovery fails after it has moved the first instance to a new epoch.
    redlock.flush(2)
    redlock.nodes[1]("ACL", "SETUSER", "default", "-setrange")
    for _ in range(3):
        with contextlib.suppress(Error):
            client.init()
    assert lead() == 1
    with fails(Error):
        client.init_above(1)
    assert lead() == 1

    redlock.nodes[1]("ACL", "SETUSER", "default", "+setrange")
    redlock.recover(2, client)
