"""On every backend, a request whose reply is lost takes effect once or not at all."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from harness.libpawl import Client, InvalidTicket, Unreachable
from harness.proxy import Proxy
from harness.timing import PATIENCE, SLACK, takes, wait_until


def acquisitions_with_a_lost_reply(service):
    """Yield pending locks: the first has lost its first reply, the next its second, and so on.

    The connection is down while the caller has the lock, and works again after `proxy.heal()`.
    """
    proxy, direct = Proxy(service), Client(service.url)
    client = Client(proxy.url)
    n_replies, granted_unnoticed = 0, False

    for _ in range(100):
        client.cycle()
        client.cycle()  # MySQL prepares a statement at its second use, which adds a reply.
        proxy.replies.dropped, proxy.replies.drop_after = 0, n_replies
        lock = client.start()
        wait_until(lambda: proxy.replies.dropped or lock.token)
        if lock.token:
            proxy.heal()
            proxy.cut()
            if granted_unnoticed:
                return

            # Replies can share a segment, so a pass can miss the one that matters most.
            lock.await_grant().abandon(PATIENCE)
            n_replies = 0
            continue

        # The reply may belong to an earlier request, so the grant can still follow.
        granted_unnoticed |= any(entry.held for entry in direct.inspect())
        proxy.disconnect()
        yield proxy, lock
        direct.cycle()  # The lease is far longer than this wait.
        n_replies += 1
    pytest.fail("the reply to a grant was never lost")


# Guarantees: etcd-10
def test_cancelled_acquire_with_a_lost_reply_leaves_the_lock_free(service):
    for proxy, lock in acquisitions_with_a_lost_reply(service):
        lock.abandon()
        proxy.heal()


# Guarantees: all-7 etcd-10
def test_retried_acquire_is_granted_once(service):
    for proxy, lock in acquisitions_with_a_lost_reply(service):
        proxy.heal()
        lock.await_grant(PATIENCE).verify()
        assert [entry.held for entry in lock.client.inspect()] == [True]
        lock.release()


with_tickets = pytest.mark.backends("redis", "postgresql-leases", "mysql", "etcd", "kubernetes")


def lose_each_reply(service, prepare, call):
    """Yield a connected client, and the result of `call` after one of its replies was lost.

    `prepare(client)` returns the argument of `call`. At least one reply is lost after the call has
    taken effect.
    """
    proxy, direct = Proxy(service), Client(service.url)
    client, n_replies, unnoticed = Client(proxy.url), 0, False

    for _ in range(100):
        client.cycle()
        argument = prepare(client)
        before = direct.inspect()[0].token
        proxy.replies.dropped, proxy.replies.drop_after = 0, n_replies
        with ThreadPoolExecutor() as pool:
            result = pool.submit(call, client, argument)
            wait_until(lambda: proxy.replies.dropped or result.done())
            finished = result.done()
            unnoticed |= not finished and direct.inspect()[0].token != before
            proxy.heal()
            proxy.cut()
        yield direct, argument, result.result()
        if unnoticed:
            return
        n_replies = 0 if finished else n_replies + 1
    pytest.fail("the reply to a hand-over was never lost")


# Guarantees: set-11
@with_tickets
def test_lost_reply_to_an_adoption_wastes_no_ticket(service):
    for direct, ticket, lock in lose_each_reply(
        service,
        lambda client: client.acquire().detach(),
        lambda client, ticket: client.acquire(ticket=ticket),
    ):
        with pytest.raises(InvalidTicket):
            direct.acquire(ticket=ticket)
        lock.release()


# Guarantees: set-11
@with_tickets
def test_lost_reply_to_a_detach_still_gives_the_ticket(service):
    for direct, _, ticket in lose_each_reply(
        service, Client.acquire, lambda _, lock: lock.detach()
    ):
        direct.cycle(ticket=ticket)


# Guarantees: set-11
@with_tickets
def test_unconfirmed_detach_frees_the_lock(service):
    proxy = Proxy(service)
    lock = Client(proxy.url).acquire()
    proxy.replies.drop_after = 0
    with pytest.raises(Unreachable, match="released instead"):
        lock.detach(wait=0.3)

    proxy.heal()
    proxy.cut()
    Client(service.url).cycle()  # The lease and the reservation are far longer than this wait.


@pytest.mark.slow
def test_failed_release_stops_renewal_and_spares_the_next_holder(service):
    ttl = 6
    proxy = Proxy(service)
    lock = Client(proxy.url, ttl).acquire()

    if service.has_leases:
        proxy.disconnect()
    else:
        proxy.frozen = True  # A reset would end the session, and so the lock.
    with pytest.raises(Unreachable):
        lock.release(wait=0.3)
    assert all(entry.remaining_ms <= 1000 * (ttl + 1) for entry in Client(service.url).inspect())

    proxy.heal()
    with takes(at_most=ttl + SLACK):
        successor = Client(service.url).acquire()
    assert successor.stays_held(3.5)  # The first client retries its release meanwhile.
    successor.verify()
    successor.release()
