"""Many requests in flight, slow replies and forked clients."""

import pytest
from harness.libpawl import HANDOVER, Client
from harness.process import Child
from harness.timing import LONG_TTL, PATIENCE, wait_until

LOCKS, BACKLOG, MAX_CONNECTIONS = 300, 2000, 10


def start_all(client, count=LOCKS):
    return [client.start(f"n{i}") for i in range(count)]


def await_all(locks):
    for lock in locks:
        lock.client.await_grant(PATIENCE)
    return locks


def release_all(locks):
    for lock in locks:
        lock.release()


def cycle_all(client):
    release_all(await_all(start_all(client)))


def test_concurrent_cycles_take_at_most_two_requests_each(etcd):
    cycle_all(Client(etcd.url, 10 * LONG_TTL))  # A renewal would verify the locks.

    # A connection may also raise the token base, and conflict with another one in doing so.
    assert etcd.requests("Txn") + etcd.requests("DeleteRange") <= 2 * LOCKS + 2 * MAX_CONNECTIONS


def test_close_frees_many_locks_by_revoking_their_lease(etcd):
    client = Client(etcd.url)
    await_all(start_all(client))
    client.close_patiently()

    etcd.await_keys(0, "/locks/")
    assert etcd.requests("DeleteRange") < LOCKS


@pytest.mark.slow
def test_close_frees_a_backlog_of_releases(etcd, proxy):
    client = Client(proxy.url)
    locks = await_all(start_all(client, BACKLOG))

    proxy.requests.delay = 0.6  # The releases would now take longer than pawl_close may block.
    for lock in locks:
        lock.abandon()
    client.close()
    proxy.stop()
    assert not etcd.leases()


@pytest.mark.slow
def test_queued_acquires_are_not_sent_with_a_revoked_lease(etcd, proxy):
    client = Client(proxy.url)
    client.cycle()
    etcd.revoke_only_lease()

    proxy.frozen = True
    start_all(client, BACKLOG)
    proxy.heal()
    client.await_grant(PATIENCE)
    assert etcd.metric("grpc_server_handled_total", "NotFound") <= BACKLOG * 3 / 4


# Guarantees: etcd-10
@pytest.mark.slow
def test_failure_in_mid_pipeline_grants_each_lock_once(etcd, proxy):
    client = Client(proxy.url)
    cycle_all(client)

    # The server executes many acquires, and the connection fails before any reply arrives.
    proxy.replies.drop = True
    locks = start_all(client)
    wait_until(lambda: len(etcd.keys("/locks/")) > MAX_CONNECTIONS)
    proxy.disconnect()
    proxy.heal()

    await_all(locks)
    assert len(etcd.keys("/locks/")) == LOCKS
    for lock in locks:
        lock.verify()
    release_all(locks)
    assert not etcd.keys("/locks/")


@pytest.mark.slow
def test_concurrent_requests_share_a_login(etcd):
    etcd.add_users()
    client = Client(etcd.login_url(etcd.password))
    cycle_all(client)

    # The server now refuses all requests that are in flight on the existing connections.
    etcd.enable_authentication()
    before = etcd.requests("Authenticate")
    cycle_all(client)
    assert 1 <= etcd.requests("Authenticate") - before <= 2 * MAX_CONNECTIONS


@pytest.mark.slow
def test_one_client_waits_for_hundreds_of_locks(etcd):
    held = await_all(start_all(Client(etcd.url)))
    waiting = start_all(Client(etcd.url))
    wait_until(lambda: etcd.watchers() >= LOCKS)
    etcd.await_keys(2 * LOCKS, "/locks/")

    release_all(held)
    release_all(await_all(waiting))


# Guarantees: etcd-21
@pytest.mark.slow
def test_lock_is_acquired_and_kept_with_slow_replies(proxy):
    proxy.replies.delay = 1.2  # Both endpoints are slower than the initial failover timeout.
    client = Client(f"etcd://127.0.0.1:{proxy.ports[0]},localhost:{proxy.ports[0]}", ttl=15)
    lock = client.acquire(wait=2 * PATIENCE)
    assert lock.stays_held(lock.remaining + 0.1)
    lock.release()


def test_children_of_an_unused_client_get_their_own_notifications(etcd):
    client = Client(etcd.url)

    def contend():
        for _ in range(30):
            client.cycle(wait=HANDOVER)
        client.close()

    assert all(child.succeeds() for child in [Child(contend) for _ in range(4)])
