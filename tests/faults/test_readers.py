"""Shared locks, on every backend that has them.

The tests of a backend share one server, and each has its own lock name.
"""

import contextlib
import functools

import pytest
from faults.redis.probe import Indeterminate, Probe
from faults.test_waiters import await_queue, start_waiter
from harness import process
from harness.libpawl import Busy, Client, Lost
from harness.proxy import Proxy
from harness.servers import BACKENDS
from harness.timing import LONG_TTL, PATIENCE, wait_until

LEASES = "redis", "postgresql-leases", "etcd"
SERVERS = *LEASES, "postgresql"
ALL = *SERVERS, "file"

# A reader on etcd expires with the lease that it joins, and has no TTL that a request could change.
OWN_TTL = "redis", "postgresql-leases"


def on(*backends, slow=()):
    def marks(backend):
        group = pytest.mark.xdist_group(f"readers-{backend}")
        return [group, pytest.mark.slow] if backend in slow else [group]

    return pytest.mark.parametrize(
        "backend", [pytest.param(backend, marks=marks(backend)) for backend in backends]
    )


@pytest.fixture(scope="module")
def start_once():
    @functools.cache
    def start(backend):
        with process.scope() as cleanup:
            service = BACKENDS[backend]().init()
            services.push(cleanup.pop_all())
        return service

    with contextlib.ExitStack() as services:
        yield start


@pytest.fixture
def url(start_once, backend, directory):
    return f"file:{directory}" if backend == "file" else start_once(backend).url


@pytest.fixture
def name(request):
    return request.node.originalname


@pytest.fixture
def attempt(url, backend, name):
    """Creates a request on a new connection. Nothing renews its lease."""

    def create(shared=True, url=url, **options):
        probe = Probe(url, backend=backend.partition("-")[0])
        return probe.attempt(name, shared=shared, **options)

    return create


def acquire(*attempts):
    for attempt in attempts:
        assert attempt.acquire()
    return attempts


def short_ttl(backend):
    """The lease of etcd starts before the acquisition, and must last until then."""
    return 6 if backend == "etcd" else 0.3


# --- holding ---


# Guarantees: all-40
@on(*ALL)
def test_writer_is_excluded_until_the_last_reader_leaves(url, name):
    first, second, writer = Client(url), Client(url), Client(url)
    last_token = 0
    for order in (0, 1, 2), (2, 1, 0), (1, 0, 2):
        readers = [client.acquire(name, shared=True) for client in (first, second, first)]
        assert last_token < readers[0].token < readers[1].token < readers[2].token

        remaining = [readers[index] for index in order]
        while remaining:
            for reader in remaining:
                reader.verify()
            assert writer.is_busy(name)
            remaining.pop(0).release()

        writing = writer.acquire(name)
        assert writing.token > readers[2].token
        assert first.is_busy(name, shared=True)
        last_token = writing.token
        writing.release()


# Guarantees: all-40
@on(*ALL)
def test_closed_client_releases_only_its_own_readers(url, name):
    leaving, staying = (Client(url).acquire(name, shared=True) for _ in range(2))
    leaving.client.close_patiently()
    wait_until(lambda: len(staying.client.inspect(name)) == 1)
    staying.verify()
    assert Client(url).is_busy(name)


@on(*ALL)
def test_listing_shows_each_reader(url, name, backend):
    labels = ["first", "second", "third"]
    readers = [Client(url, label=label.encode()).acquire(name, shared=True) for label in labels]
    readers.pop(1).release()
    Client(url).advance_tokens(readers[-1].token + 1000)  # etcd derives tokens from its counter.

    entries = Client(url).inspect(name)
    assert sorted((entry.label, entry.held, entry.shared) for entry in entries) == [
        ("first", True, True),
        ("third", True, True),
    ]
    if backend != "postgresql":  # An advisory lock does not store its token.
        assert {entry.token for entry in entries} == {reader.token for reader in readers}


# Guarantees: all-43
@on(*SERVERS)
def test_break_ends_every_reader(url, name):
    admin = Client(url)
    readers = [Client(url).acquire(name, shared=True) for _ in range(3)]
    assert admin.break_lock(name, immediate=True).was_held

    # A new group must not revive the readers of the broken one.
    successor = admin.acquire(name, shared=True)
    for reader in readers:
        wait_until(lambda: is_lost(reader))
        reader.abandon(PATIENCE)
    successor.verify()
    assert Client(url).is_busy(name)


def is_lost(lock):
    try:
        lock.verify()
    except Lost:
        return True


# Guarantees: all-43
@on(*OWN_TTL)
def test_broken_readers_keep_others_out_for_their_remaining_time(url, name, attempt):
    first, second = acquire(attempt(), attempt())
    late = attempt()
    assert Client(url).break_lock(name).was_held
    assert not first.renew()
    assert not late.acquire()

    assert Client(url).break_lock(name, immediate=True).was_held
    acquire(late)
    assert not second.renew()
    assert not second.release()
    assert late.verify()


# --- leases ---


# Guarantees: all-41
@on(*LEASES, slow=["etcd"])
def test_each_reader_has_its_own_lease(backend, attempt):
    [earlier] = acquire(attempt(ttl=short_ttl(backend)))
    [lasting] = acquire(attempt())
    [later] = acquire(attempt(ttl=short_ttl(backend)))
    later.renew()  # On a slow machine it has expired already.
    writer = attempt(shared=False)

    wait_until(lambda: not earlier.verify() and not later.verify())
    assert not writer.acquire()
    for expired in earlier, later:
        assert not expired.renew()
        assert not expired.release()
        assert not writer.acquire()

    assert lasting.verify()
    assert lasting.renew()
    assert lasting.release()
    acquire(writer)


# Guarantees: all-41
@on(*LEASES, slow=["etcd"])
def test_released_reader_does_not_prolong_a_dead_one(backend, attempt):
    lasting, dead = acquire(attempt(), attempt(ttl=short_ttl(backend)))
    writer = attempt(shared=False)
    assert not writer.acquire()

    assert lasting.release()
    wait_until(writer.acquire)
    assert writer.token > dead.token
    assert not dead.verify()


# Guarantees: all-41
@on(*OWN_TTL, slow=OWN_TTL)
def test_renewal_prolongs_only_its_reader_and_the_exclusion(attempt):
    renewed, other = acquire(attempt(ttl=6), attempt(ttl=6))
    renewed.set_ttl(LONG_TTL)
    assert renewed.renew()

    wait_until(lambda: not other.verify())
    assert not attempt(shared=False).acquire()
    assert renewed.verify()


# Guarantees: all-41
@on(*LEASES)
def test_delayed_release_of_a_reader_does_not_end_the_others(url, name):
    leaving, staying = (Client(url).acquire(name, shared=True, fixed=True) for _ in range(2))
    leaving.release_after(0.1)

    wait_until(lambda: len(staying.client.inspect(name)) == 1)
    assert Client(url).is_busy(name)
    staying.verify()


def remaining(url, name):
    [entry] = Client(url).inspect(name)
    return entry.remaining_ms / 1000


@on(*OWN_TTL)
@pytest.mark.parametrize("modes", [(True, False), (False, True)])
def test_reader_and_writer_are_renewed_in_one_call(url, name, backend, modes):
    probe = Probe(url, backend=backend.partition("-")[0])
    names = [f"{name}-{modes[0]}-{shared}" for shared in modes]
    holders = [probe.attempt(each, shared=mode, ttl=PATIENCE) for each, mode in zip(names, modes)]
    for holder in acquire(*holders):
        holder.set_ttl(LONG_TTL)

    probe.run("renew", holders)
    assert all(remaining(url, each) > PATIENCE for each in names)


@on(*OWN_TTL)
def test_extending_a_fixed_lease_never_shortens_it(url, name, attempt):
    [reader] = acquire(attempt(fixed=True))
    reader.set_ttl(0.1)
    assert reader.renew()
    assert remaining(url, name) > LONG_TTL / 2


# --- repeated and lost requests ---


# Guarantees: redis-11
@on(*OWN_TTL)
def test_late_acquire_does_not_shorten_the_lease_of_a_reader(url, name, attempt):
    """An acquire on an abandoned connection can arrive after its retry and after an extension."""
    [reader] = acquire(attempt(fixed=True))
    reader.set_ttl(3 * LONG_TTL)
    assert reader.renew()

    reader.set_ttl(LONG_TTL)
    acquire(reader)
    assert remaining(url, name) > 2 * LONG_TTL
    assert reader.release()


@on(*LEASES)
def test_repeated_acquire_keeps_the_grant(attempt):
    first, second = acquire(attempt(), attempt())
    token = first.token
    assert second.token > token
    assert not attempt(shared=False).acquire_or_queue()

    acquire(first)
    assert first.token == token
    assert first.release()
    assert not first.release()
    assert second.verify()


@on(*LEASES)
def test_cancel_removes_only_the_grant_of_its_reader(attempt):
    first, second = acquire(attempt(), attempt())
    writer = attempt(shared=False)
    assert second.cancel()
    assert not second.verify()
    assert first.verify()
    assert not writer.acquire()

    assert first.cancel()
    acquire(writer)


@on(*OWN_TTL)
def test_renewal_without_a_reply_is_indeterminate(start_once, backend, attempt):
    proxy = Proxy(start_once(backend))
    [reader] = acquire(attempt(url=proxy.url))
    proxy.replies.rewrite = lambda _: b""
    with pytest.raises(Indeterminate):
        reader.renew()


# --- waiting ---


def overlap_until_refused(url, name, reader):
    """Replace a reader without a gap until a waiting writer prevents that. Return the last one."""

    def is_refused():
        try:
            readers.append(Client(url).acquire(name, 0, shared=True))
        except Busy:
            return True
        readers[-2].release()
        readers[-2].client.close()

    readers = [reader]
    wait_until(is_refused)
    return readers[-1]


# Guarantees: all-42
@on(*ALL)
def test_overlapping_readers_do_not_starve_a_writer(url, name):
    reader = Client(url).acquire(name, shared=True)
    writer = start_waiter(url, name)
    reader = overlap_until_refused(url, name, reader)
    assert not writer.token

    reader.release()
    assert writer.await_grant().token > reader.token


# Guarantees: all-42
@on(*ALL)
def test_cancelled_writer_lets_all_waiting_readers_in(url, name):
    reader = Client(url).acquire(name, shared=True)
    writer = start_waiter(url, name)
    reader = overlap_until_refused(url, name, reader)
    late_readers = [Client(url).start(name, shared=True) for _ in range(2)]

    writer.abandon(PATIENCE)
    for late_reader in late_readers:
        assert late_reader.await_grant().token > reader.token
    reader.verify()


# Guarantees: all-42
@on(*ALL, slow=["postgresql", "postgresql-leases", "etcd"])
def test_dead_writer_does_not_block_readers(url, name):
    reader = Client(url).acquire(name, shared=True)
    writer = process.background(process.PAWL, "run", "-u", url, "--ttl", "6s", name, "true")
    reader = overlap_until_refused(url, name, reader)

    process.kill_group(writer)
    Client(url).acquire(name, shared=True)
    reader.verify()


# PostgreSQL keeps the order only during short waits, and the waiters for its leases have no queue.
@on("file", "redis", "etcd")
def test_listing_shows_waiters_behind_the_readers(url, name):
    client = Client(url)
    for _ in range(2):
        Client(url).acquire(name, shared=True)
    for length, shared in (1, False), (2, True):
        Client(url).start(name, shared=shared)
        await_queue(client, length, name)

    entries = [(entry.shared, entry.position) for entry in client.inspect(name)]
    assert entries == [(True, 0), (True, 0), (False, 1), (True, 2)]


@on("file")
def test_listing_keeps_a_reader_that_outlasts_many_others(url, name):
    """A lock file has a ring of 256 records."""
    lasting = Client(url).acquire(name, shared=True)
    client = Client(url)
    for _ in range(300):
        client.cycle(name, shared=True)
    assert [entry.token for entry in client.inspect(name)] == [lasting.token]
