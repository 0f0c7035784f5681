"""A cluster whose members are killed, paused or partitioned."""

import socket
import subprocess

import pytest
from harness.libpawl import Client, Unreachable
from harness.process import PAWL, background, defer, reserve_port, run
from harness.servers import Etcd, etcd_cluster, etcd_url
from harness.timing import PATIENCE, TTL, let_pass, wait_until

pytestmark = pytest.mark.slow
CHECK_WARNING = 1


def start_cluster(*options):
    """Return three members. The first is the leader."""
    members = etcd_cluster([Etcd(*options, start=False) for _ in range(3)])
    leader = wait_until(lambda: next(filter(Etcd.is_leader, members), None))
    return sorted(members, key=lambda member: member is not leader)


def assert_new_clients_fail_over(url):
    """Every operation works on a new client, although the first endpoint has failed."""
    for operation in [
        lambda client: client.cycle("m", wait=0),
        Client.inspect,
        lambda client: client.inspect(None),
        Client.tokens,
        Client.advance_tokens,
        lambda client: client.break_lock("m"),
    ]:
        client = Client(url, TTL)
        operation(client)
        client.close()


def hand_over_despite(fault, members):
    """The first member fails, which a holder and a waiter use. Return the waiter's lock."""
    url = etcd_url(members)
    lock = Client(url, TTL).acquire()
    waiter = Client(url, TTL).start()
    members[1].await_keys(2)

    fault()
    assert lock.stays_held(TTL + 1)
    assert not waiter.client.next_event()
    lock.release()
    assert waiter.await_grant(PATIENCE).token > lock.token
    assert_new_clients_fail_over(url)
    return waiter


# Guarantees: etcd-4
@pytest.mark.parametrize("fault", ["kill", "pause"])
@pytest.mark.parametrize("role", ["leader", "follower"])
def test_lock_survives_a_failed_member(role, fault):
    members = start_cluster()[:: 1 if role == "leader" else -1]
    lock = hand_over_despite(getattr(members[0], fault), members)

    if fault == "kill":  # A leader that resumes may revoke the lease; see below.
        members[0].start()
    assert lock.stays_held(1)
    lock.release()


# Guarantees: etcd-4
def test_lock_survives_a_partitioned_leader():
    """One member runs in a network namespace, with a link for peers and another for clients."""
    number = reserve_port() % 8192
    name = f"pawl{number}"
    hosts = [f"10.213.{number // 32}.{number % 32 * 8 + i}" for i in range(8)]
    if run("ip", "netns", "add", name, check=False):
        pytest.skip("needs root and network namespaces")
    defer(run, "ip", "netns", "del", name)
    run("ip", "-n", name, "link", "set", "lo", "up")
    for link, outer, inner in ("p", hosts[1], hosts[2]), ("c", hosts[5], hosts[6]):
        run(
            "ip",
            "-batch",
            "-",
            input=f"link add {name}{link} type veth peer name {link} netns "
            f"{name}\naddr add {outer}/30 dev {name}{link}\nlink set {name}{link} up\n",
        )
        defer(run, "ip", "link", "del", name + link)
        run(
            "ip",
            "-n",
            name,
            "-batch",
            "-",
            input=f"addr add {inner}/30 dev {link}\nlink set {link} up\n",
        )

    isolated = Etcd(host=hosts[6], peer_host=hosts[2], start=False)
    isolated.command[:0] = "ip", "netns", "exec", name
    members = etcd_cluster([isolated, *(Etcd(peer_host=hosts[1], start=False) for _ in range(2))])
    target = int(isolated.call("maintenance/status")["header"]["member_id"])

    def move_leader():
        for member in filter(Etcd.is_leader, members[1:]):
            member.ctl("move-leader", f"{target:x}", check=False)
        return isolated.is_leader()

    wait_until(move_leader)
    lock = hand_over_despite(lambda: run("ip", "link", "set", f"{name}p", "down"), members)
    assert lock.client.doctor()["E03"] == CHECK_WARNING  # The others still have a quorum.

    run("ip", "link", "set", f"{name}p", "up")
    assert lock.stays_held(2)
    lock.release()


# Guarantees: etcd-4
def test_silent_address_does_not_hide_another_of_the_same_name(etcd):
    """shim.c resolves members.test to the silent address first."""
    with socket.create_server(("127.0.0.2", etcd.port), backlog=100):
        assert_new_clients_fail_over(f"etcd://members.test:{etcd.port}/locks/")


# Guarantees: etcd-3
def test_holder_notices_if_a_resumed_leader_revokes_its_lease():
    """A former leader that resumes may revoke valid leases (etcd issue 15247), even in 3.5.30."""
    leader, *followers = start_cluster()
    client = Client(etcd_url([*followers, leader]), TTL)
    lock = client.acquire()

    leader.pause()
    assert lock.stays_held(TTL + 1)  # For the paused leader, the lease has now expired.
    leader.resume()
    lock.lost_within(2)
    wait_until(lambda: bool(followers[0].keys()) == lock.held)

    lock.abandon(PATIENCE)
    assert client.cycle() > lock.token


# Guarantees: etcd-5
def test_loss_of_the_quorum_is_reported_before_the_lease_expires():
    members = start_cluster()
    client = Client(etcd_url(members), TTL)
    lock = client.acquire()
    waiter = Client(etcd_url(members), TTL).start()
    members[0].await_keys(2)

    # The leader must be among them. It would renew leases until it notices that it is alone.
    for member in members[:2]:
        member.kill()
    lock.lost_within(TTL)
    assert not lock.held
    assert lock.lost_within(PATIENCE)
    lock.abandon()
    with pytest.raises(Unreachable):
        client.acquire(wait=0)

    for member in members[:2]:
        member.start()
    waiter.await_grant(PATIENCE).release()
    client.cycle()


# Guarantees: etcd-5
def test_order_of_waiters_survives_an_outage_longer_than_their_ttl():
    """etcd expires no lease while it has no quorum."""
    members = start_cluster()
    url = etcd_url(members)
    lock = Client(url).acquire()
    second = Client(url, TTL).start()
    members[0].await_keys(2)
    third = Client(url).start()
    members[0].await_keys(3)

    for step in Etcd.kill, Etcd.start:  # After the start, a lease without renewals would expire.
        for member in members[:2]:
            step(member)
        assert lock.stays_held(TTL + 2)

    lock.release()
    second.await_grant(PATIENCE)
    assert not third.client.next_event()
    second.release()
    third.await_grant(PATIENCE)


@pytest.mark.full
def test_election_during_a_renewal_prints_at_most_one_warning():
    members = start_cluster("--heartbeat-interval=100", "--election-timeout=1000")  # the defaults
    command = background(
        PAWL,
        "run",
        "--ttl",
        "15s",
        "-u",
        etcd_url(members),
        "n",
        "sleep",
        12,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    members[0].await_keys(1)
    let_pass(4.8)  # The first renewal is due after 5 s.
    members[0].kill()

    lines = command.communicate(timeout=PATIENCE)[0].splitlines()
    assert command.returncode == 0 and len(lines) <= 1
    assert all("a renewal failed, but a retry kept the lock" in line for line in lines)
