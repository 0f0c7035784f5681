"""An error about a missing quorum names the failed instances and their reasons."""

import re
from concurrent.futures import ThreadPoolExecutor

import pytest
from faults.redis.common import fails
from faults.redlock.common import Client, Instances
from harness.libpawl import DEGRADED, Error, Unreachable, Unsafe, slow_clock
from harness.timing import PATIENCE


def error_of(operation, *arguments, kind=Error, **options):
    with fails(kind) as error:
        operation(*arguments, **options)
    return str(error.value)


def count_omitted(message):
    return sum(map(int, re.findall(r"(\d+) more", message)))


@pytest.mark.parametrize("count", [5, 15])
@pytest.mark.parametrize(
    "suffix",
    [  # The empty label avoids DNS queries.
        "",
        "an-instance-with-a-name-that-goes-on-and-on..in.a.domain.that.does.so.localhost",
    ],
    ids=["short", "long"],
)
def test_every_failed_instance_is_named_or_counted(count, suffix):
    ports = range(225, 225 + count)  # They are unassigned.
    url = "redlock://" + ",".join(f"127.0.0.{port - 224}{suffix}:{port}" for port in ports)
    message = error_of(Client(url).acquire, "job", 0, kind=Unreachable)

    named = sum(f"{suffix[-3:]}:{port}" in message for port in ports)
    assert named and named + count_omitted(message) >= count
    assert len(message) < 511


def test_different_reasons_never_overflow_the_message():
    redlock = Instances(5)
    client = redlock.warm_up(redlock.client("instance-timeout=10000"))
    for node, command in zip(
        redlock.nodes,
        [
            "SET pawl:%r damaged",
            "ACL SETUSER default -time",
            "ACL SETUSER default -eval -evalsha",
            "CONFIG SET min-replicas-to-write 1",
            "CONFIG SET maxmemory 1",
        ],
    ):
        node(*command.split())

    for length in range(1, 121):  # Each length leaves a different space for the reasons.
        message = error_of(client.acquire, "n" * length, 0)
        assert message.count("127.0.0.1:") + count_omitted(message) == 5, message


def test_shared_reason_is_reported_once(redlock):
    client = Client(redlock.url_at([redlock.ports[0], 1, 2]))
    message = error_of(client.acquire, "job", 0, kind=Unreachable)
    assert (
        "1 of 3 instances replied, 2 are needed: 127.0.0.1:1, 127.0.0.1:2: Connection refused"
        in message
    )
    assert message.count("Connection refused") == 1


def test_unresolved_hosts_share_one_reason():
    with fails(Unreachable, "a..x:1, b..x:1, c..x:1: cannot resolve the host name: "):
        Client("redlock://a..x:1,b..x:1,c..x:1").acquire(wait=0)


def test_instances_that_do_not_vote_are_reported_with_advice(redlock):
    """The delay and the advice must fit in the message even with the longest name."""
    client = redlock.hold(redlock.client()).client  # They do not vote while this lease may be held.
    for index in 1, 2:
        redlock.flush(index)
        redlock.recover(index, client)

    with fails(Error, "instances vote, 2 are needed", " s", "pawl init --floor"):
        client.acquire("n" * 512, wait=0)


def test_verify_reports_instances_without_the_lock(redlock):
    client = redlock.warm_up(redlock.client())
    redlock.nodes[2]("SET", "pawl:n", "foreign")
    lock = client.must_acquire()

    redlock.proxies[0].disconnect()
    with fails(
        Unreachable,
        "no quorum: 1 of 3 instances have the lock, 2 are needed: ",
        ": does not have the lock",
    ):
        lock.verify(wait=3)


@pytest.mark.slow
def test_healthy_instance_is_not_named(redlock):
    client = redlock.hold(redlock.client(), "long").client
    redlock.flush(1)
    redlock.recover(1, client)
    redlock.nodes[0].pause()

    with fails(Unreachable, "1 of 3 instances vote", "timed out", "votes again in") as error:
        client.acquire(wait=2.5)
    assert redlock.address(2) not in str(error.value)


@pytest.mark.slow
def test_reasons_are_correct_after_a_recovery_by_another_client():
    """The client learns the new epoch from other instances, because the recovered one is slow. It
    must not treat that one as outdated and retry, which would replace the reasons with timeouts."""
    redlock = Instances(5)
    recovering, client = Client(redlock.direct_url, 60), redlock.client(ttl=60)
    recovering.must_cycle()
    client.must_cycle()
    redlock.proxies[0].replies.delay = 0.3
    for _ in range(3):
        client.must_cycle()

    redlock.flush(0)
    redlock.recover(0, recovering)
    client.must_cycle()

    redlock.proxies[0].heal()
    for node in redlock.nodes[3:]:
        node.pause()
    with fails(Unreachable, "2 of 5 instances vote", "timed out", "votes again in"):
        client.acquire(wait=2.5)


def test_data_loss_is_not_reported_as_a_timeout(redlock):
    """The client first waits for a possible concurrent first start, for longer than this call."""
    redlock.initialize()
    redlock.flush(0, 1)
    with slow_clock(), fails(Unsafe, "1 of 3 instances vote", "is empty and does not vote"):
        redlock.client(ttl=10).acquire(wait=0.5)


@pytest.mark.slow
def test_all_operations_report_the_same_reasons(redlock):
    def is_explained(message):
        parts = "1 of 3 instances vote, 2 are needed: ", "timed out", "is empty and does not vote"
        return (
            all(part in message for part in parts)
            and redlock.address(2) not in message
            and "ttl" not in message.lower()
        )

    events = []
    lock = redlock.hold(redlock.client(ttl=10, observe=events.append))
    calls = 2 * [(Client.inspect, "n"), (Client.inspect, None), (Client.tokens,), (Client.init,)]
    clients = [redlock.client("instance-timeout=5000", ttl=10) for _ in calls]
    for client in clients[:4]:  # The others are new.
        redlock.warm_up(client)
    redlock.nodes[0].pause()
    redlock.flush(1)

    # Both limits outlast a stall. A new client needs two rounds, each of one instance-timeout.
    with ThreadPoolExecutor(len(calls)) as pool:
        errors = [
            pool.submit(error_of, operation, client, *arguments, wait=15, kind=Unreachable)
            for client, (operation, *arguments) in zip(clients, calls)
        ]
    for error in errors:
        assert is_explained(error.result()), error.result()

    assert lock.lost_within(PATIENCE)
    assert any(event.type == DEGRADED and is_explained(event.message) for event in events)


def test_key_of_the_wrong_type_is_named(redlock):
    client = redlock.client("prefix=mine:&instance-timeout=10000")
    client.must_acquire("first")
    redlock.send(range(3), "LPUSH", "mine:n", "x")

    with fails(
        Unsafe, "0 of 3 instances vote", "the key 'mine:n' or an internal key ('mine:%...')"
    ):
        client.acquire(wait=0)
    with fails(Unsafe, "the key 'mine:n'"):
        client.inspect()
    assert len(client.inspect(None)) == 1

    redlock.send([1, 2], "DEL", "mine:n")  # On a minority, such a key does not prevent locking.
    client.must_cycle()
    client.inspect()
