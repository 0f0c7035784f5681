"""What a client does with stored data that a later version has extended, or that is damaged.

The rules are under "Later versions" in docs/internals/protocol.md. Each test runs all rows of its
table on one service, with a lock name for each row.
"""

import contextlib
import re
import time
from pathlib import Path

import pytest
import redis

from harness import libpawl
from harness.command import pawl, pawl_json
from harness.libpawl import Busy, Client, Invalid, Unsafe, Unsupported
from harness.servers import Redis
from scenarios.torture import stores

# --- where the records are ---
#
# Each function returns a function that takes a service and a lock name, and changes one record.


def file(pattern, old, new):
    """Overwrite the first match in place, so that the rest of the file keeps its offsets."""

    def change(service, name):
        path = Path(service.url.removeprefix("file:"), pattern.format(name))
        match = re.search(old, path.read_bytes())
        with path.open("r+b") as opened:
            opened.seek(match.start())
            opened.write(match.expand(new))

    return change


def redis_key(pattern, old, new):
    """On Redlock, a minority can lack the key, and {node} in `new` differs between instances."""

    def change(service, name):
        nodes, changed = getattr(service, "nodes", [service]), 0
        for number, node in enumerate(nodes):
            for key in node("KEYS", pattern.format(name)):
                value, count = re.subn(
                    old, new.format(node=number), node("GET", key) or "", count=1
                )
                changed += bool(count and node.client.set(key, value, xx=True, keepttl=True))
        assert changed > len(nodes) // 2

    return change


def replace_with_set(service, name):
    for node in getattr(service, "nodes", [service]):
        node.client.pipeline().delete(f"pawl:{name}").sadd(f"pawl:{name}", "new").execute()


def etcd_key(pattern, old, new):
    def change(service, name):
        [pair] = service.get(f"/locks/{pattern.format(name)}")
        assert re.search(old, pair["value"])
        value = re.sub(old, new, pair["value"], count=1)
        service.put(pair["key"], value, lease=pair.get("lease", 0))

    return change


def annotation(key, old, new):
    def change(service, name):
        value = service.lease(name)["metadata"]["annotations"].get(key, "")
        assert re.search(old, value)
        annotations = {key: re.sub(old, new, value, count=1)}
        service.lease(name, {"metadata": {"annotations": annotations}})

    return change


def sql(statement):
    return lambda service, name: service(statement.format(name))


# --- held locks ---

EXTENDED, UNREADABLE = "extended", "unreadable"
ALL, END = r"(?s)\A.*", r"\Z"
HOLDER_INFO = "&pid=", "&new=1&pid="
HOLDER_SLOT = rb"x (\d{16} [^\n]*)\n"

REDIS_LOCKS = [
    (EXTENDED, redis_key("pawl:{}", *HOLDER_INFO)),
    (UNREADABLE, redis_key("pawl:{}", ALL, "")),
    (UNREADABLE, redis_key("pawl:{}", ALL, "2:{node}")),
    (UNREADABLE, redis_key("pawl:{}", ALL, "2:&mode=shared")),
    (UNREADABLE, replace_with_set),
]
LOCKS = {
    "file": [
        (EXTENDED, file("{}", HOLDER_SLOT, rb"x \1&new=1\n")),
        (EXTENDED, file("{}", rb"name=.*\n", rb"\g<0>new=1\n")),
        (UNREADABLE, file("{}", HOLDER_SLOT, rb"x \1 new\n")),
        (UNREADABLE, file("{}", HOLDER_SLOT, rb"y")),
        (UNREADABLE, file("{}", rb"pawl lock 1", rb"pawl lock 2")),
    ],
    "redis": [
        *REDIS_LOCKS,
        # A group of readers whose own records are missing.
        (UNREADABLE, redis_key("pawl:{}", r":\w{48}", ":" + "0" * 40 + "9" * 8)),
    ],
    "redlock": REDIS_LOCKS,
    "etcd": [
        (EXTENDED, etcd_key("{}/", *HOLDER_INFO)),
        (UNREADABLE, etcd_key("{}/", "pawl=1", "pawl=2")),
        (UNREADABLE, etcd_key("{}/", ALL, "")),
    ],
    "kubernetes": [
        (EXTENDED, annotation("pawl/holder", *HOLDER_INFO)),
        (EXTENDED, annotation("pawl/new", ALL, "1")),
        (UNREADABLE, annotation("pawl/owner", END, " new")),
        (UNREADABLE, annotation("pawl/holder", ALL, "%")),
        (UNREADABLE, annotation("pawl/token", END, " new")),
    ],
    "postgresql-leases": [
        (EXTENDED, sql("UPDATE pawl.leases SET holder = holder || '&new=1' WHERE name = '{}'")),
        (UNREADABLE, sql("UPDATE pawl.leases SET holder = '%', owner = '?' WHERE name = '{}'")),
    ],
    "mysql": [
        (
            EXTENDED,
            sql("UPDATE pawl_lease SET holder = CONCAT(holder, '&new=1') WHERE name = '{}'"),
        ),
        (UNREADABLE, sql("UPDATE pawl_lease SET holder = '%', owner = '?' WHERE name = '{}'")),
    ],
}


def check_held_lock(service, backend, name, kind, change):
    holder, other = Client(service.url), Client(service.url)
    lock = holder.acquire(name)
    holder.acquire(f"{name}#2")
    [before] = other.inspect(name)
    change(service, name)

    refusals = (Unsafe, Unsupported) if kind == UNREADABLE else ()
    modes = [{}, {"slots": 2}]
    modes += [] if backend in ("redlock", "mysql", "kubernetes") else [{"shared": True}]
    for mode in modes:
        with pytest.raises((Busy, *refusals)):
            other.acquire(name, 0, **mode)
    with contextlib.suppress(*refusals):
        assert [entry.held for entry in other.inspect(name)] == [True]

    if kind == EXTENDED:
        [after] = other.inspect(name)
        assert (after.pid, after.command, after.token) == (before.pid, before.command, lock.token)
        lock.verify()
        lock.release()
        other.acquire(name)
        change(service, name)
    if backend not in ("file", "redlock"):
        with contextlib.suppress(*refusals):
            assert holder.break_lock(name).was_held


# --- counters, periods and unused lock files ---

PERIOD_KEY = "pawl:%o:86400:{}"
TEXT_OF_PERIOD = [(END, " new"), (ALL, "?")]
WHOLE_PERIOD = [*TEXT_OF_PERIOD, (ALL, ""), (ALL, " "), (r"\A", "new ")]

PERIODS = {
    "file": [
        file(".pawl-once.86400.{}", rb"\n {6}", rb"\nnew 1\n"),
        file(".pawl-once.86400.{}", rb"fence 1", rb"fence 2"),
    ],
    "redis": [redis_key(PERIOD_KEY, *each) for each in WHOLE_PERIOD],
    "etcd": [etcd_key("%once/86400/{}/", *each) for each in WHOLE_PERIOD],
    "kubernetes": [annotation("pawl/once-86400", *each) for each in TEXT_OF_PERIOD],
    "postgresql-leases": [
        sql("UPDATE pawl.periods SET record = record || ' new' WHERE lock = '{}'")
    ],
    "mysql": [sql("UPDATE pawl_period SET record = CONCAT(record, ' new') WHERE name = '{}'")],
}

# These can make the whole service unusable, so each row changes what its predecessor has left. A
# SQL database keeps its tokens in integer columns.
COUNTERS = {
    "file": [file(".pawl.tokens", rb"tokens 1", rb"tokens 2")],
    "redis": [redis_key("pawl:%n:*", END, " new"), redis_key("pawl:%n", END, " new")],
    "redlock": [redis_key("pawl:%r", END, " new")],
    "etcd": [etcd_key("%token", END, " new"), etcd_key("%token", ALL, "")],
    "kubernetes": [annotation("pawl/token", END, " new"), annotation("pawl/token", ALL, "")],
}


def check_period(service, name, change):
    client = Client(service.url)
    lock, period = client.acquire(name), client.period(86400)
    lock.commit(period)
    change(service, name)
    for _ in range(2):  # The first check must not replace the record with an empty one.
        with pytest.raises(Unsafe, match="the record is damaged"):
            lock.is_done(period)


def check_counter(service, backend, name, change):
    change(service, name)
    client = Client(service.url)
    for mode in [{}] if backend in ("redlock", "kubernetes") else [{}, {"shared": True}]:
        with pytest.raises(Unsafe, match="damaged|valid token base"):
            client.acquire(name, **mode)


@contextlib.contextmanager
def row(name):
    try:
        yield name
    except BaseException as error:
        error.add_note(f"in the row {name}")
        raise


# An advisory lock of PostgreSQL stores nothing.
@pytest.mark.backends(*LOCKS)
def test_unknown_fields_are_ignored_or_refused_and_nothing_unreadable_is_absent(service, backend):
    if backend == "kubernetes":  # A new Lease costs a second, unless a set creates several.
        names = [f"locks-{i}{slot}" for i in range(len(LOCKS[backend])) for slot in ("", "#2")]
        Client(service.url).cycle("n", also=[*names, "periods-0", "periods-1"])

    for number, (kind, change) in enumerate(LOCKS[backend]):
        with row(f"locks-{number}") as name:
            check_held_lock(service, backend, name, kind, change)

    for number, change in enumerate(PERIODS.get(backend, [])):
        with row(f"periods-{number}") as name:
            check_period(service, name, change)

    Client(service.url).cycle("n")
    for number, change in enumerate(COUNTERS.get(backend, [])):
        with row(f"counters-{number}"):
            check_counter(service, backend, "n", change)


@pytest.mark.backends("file")
@pytest.mark.parametrize("start", [b"pawl lock 2", b"?"])
def test_an_unreadable_lock_file_without_a_known_holder_is_not_free(service, start):
    Client(service.url).cycle()
    file("n", rb"pawl", start)(service, "n")
    with pytest.raises(Unsafe):
        Client(service.url).acquire()
    assert pawl_json("who", "-u", service.url, "n", status=1)[0]["held"] is None


@pytest.mark.backends("redlock")
def test_the_floor_replaces_an_unreadable_counter_of_a_name(service):
    client = Client(service.url)
    client.cycle()
    client.advance_tokens(int(time.time() + 3600) * 10**6)
    last = client.cycle()
    for node in service.nodes:
        node("SET", "pawl:%c:n", "1 new")
    assert Client(service.url).cycle() > last


@pytest.mark.backends("kubernetes")
def test_unknown_annotations_are_kept(service):
    client = Client(service.url)
    client.cycle()
    annotation("pawl/new", ALL, "1")(service, "n")
    client.cycle()
    assert service.lease("n")["metadata"]["annotations"]["pawl/new"] == "1"


# --- fences ---

FENCE_KEY = "pawl_fence:{n}"
FENCES = {
    "file": [
        (UNREADABLE, file(".pawl-fences/n", rb"\n {6}", rb"\nnew 1\n")),
        (UNREADABLE, file(".pawl-fences/n", rb"fence 1", rb"fence 2")),
    ],
    "redis": [
        (EXTENDED, lambda service, _: service("HSET", FENCE_KEY, "new", 1)),
        *[
            (UNREADABLE, lambda service, _, text=text: service("HSET", FENCE_KEY, "token", text))
            for text in ["7 new", "", "-1", "nan"]
        ],
        (UNREADABLE, lambda service, _: service("HDEL", FENCE_KEY, "token")),
    ],
    "postgresql": [(EXTENDED, sql("ALTER TABLE pawl.fences ADD new int"))],
    "mysql": [(EXTENDED, sql("ALTER TABLE pawl_fence ADD new int"))],
}


@pytest.mark.backends(*FENCES)
def test_a_fence_ignores_or_refuses_unknown_fields(service, backend):
    store = service.url.removeprefix("file:")

    def seal(status):
        return pawl("run", "-u", "file:.", "--seal", store, "n", "true", status=status)

    seal(0)
    for kind, change in FENCES[backend]:
        pawl("fence", "reset", store, "n", "--to", 2**53 - 1)
        change(service, "n")
        if kind == EXTENDED:
            assert "stale token" in seal(121)
            pawl("fence", "reset", store, "n", "--to", 1)
            seal(0)
        else:
            assert "is damaged" in seal(119)
            pawl("fence", "prune", store, "--older-than", "0s", "--ignore-locks")
            pawl("fence", "show", store, "n", status=119)


def test_the_scripts_of_an_application_ignore_or_refuse_unknown_fields_of_a_redis_fence():
    server = Redis()
    store = stores.Store("redis", server.port, 60)
    database = redis.Redis("127.0.0.1", server.port, db=1).execute_command
    store.write("n", 7)
    for kind, change in FENCES["redis"]:
        change(database, "n")
        if kind == EXTENDED:
            store.write("n", 8)
            continue
        with pytest.raises(redis.ResponseError) as refusal:
            store.write("n", 9)
        assert libpawl.library.pawl_fence_classify(str(refusal.value).encode(), None) == Unsafe.code
    assert database("GET", "n") == b"8"


def test_a_sqlite_fence_ignores_an_unknown_column_and_refuses_an_unreadable_token():
    store = stores.Store("sqlite", "data", 60)
    store.create()
    store.write("n", 7)
    store._execute("ALTER TABLE pawl_fence ADD new int")
    store.write("n", 8)
    with pytest.raises(stores.ERRORS, match="stale_token"):
        store.write("n", 7)
    store._execute("UPDATE pawl_fence SET token = '8 new'")
    with pytest.raises(stores.ERRORS, match="wrong_table"):
        store.write("n", 9)


# --- tickets ---


def test_a_ticket_with_an_unknown_field_is_refused():
    client = Client(Redis().url)
    ticket = client.acquire().detach()
    for changed in ticket + b"_new", ticket + b"00", ticket.replace(b"pawl_", b"pawl2_"):
        with pytest.raises(Invalid, match="the ticket is malformed"):
            client.acquire(ticket=changed)
    assert client.is_busy()
    client.acquire(ticket=ticket)
