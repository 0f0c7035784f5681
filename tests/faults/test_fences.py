"""What the command does with the fences of each store, and with the record of once per period."""

import json
import os
import re
import time

import pytest

from harness.command import pawl, pawl_json
from harness.libpawl import Client
from harness.servers import MySQL, PostgreSQL, Redis, RedisCluster
from harness.timing import FULL, wait_until

DAY = 86400
HIGHEST = 2**53 - 1
ORDERS = 10**6 if FULL else 1200  # several batches


class Directory:
    url = "data"

    def __init__(self):
        os.mkdir(self.url)

    def add_old(self, names, backend):
        """Write the format of fence_file.h, whose checksum is a folded FNV-1a."""

        def digest(data, value=0xCBF29CE484222325):
            for byte in data:
                value = (value ^ byte) * 0x100000001B3 % 2**64
            return value

        os.makedirs("data/.pawl-fences", exist_ok=True)
        head = f"pawl fence 1\ntoken 7\nwritten 0\nat 1000\nbackend {backend}\nwriter w\n"
        head = head.ljust(494).encode() + b"\n"
        start = digest(head + b" " * 16 + b"\n")
        for name in names:
            with open(f"data/.pawl-fences/{name}", "wb") as file:
                tail = name.encode() + b"\n"
                checksum = digest(tail, start)
                file.write(head + b"%016x\n" % (checksum ^ checksum >> 32) + tail)


class PostgreSQLStore:
    def __init__(self):
        self.server = PostgreSQL().init()
        self.url = self.server.url

    def add_old(self, names, backend):
        self.server.connect().execute(
            "INSERT INTO pawl.fences SELECT unnest(%s::text[]), 7, %s, 'w', '2001-01-01', 1",
            [list(names), backend],
        )


class MySQLStore:
    """The application's database has only the table of the fence."""

    def __init__(self):
        self.server = MySQL().init()
        self.server("DROP TABLE pawl_lease, pawl_period")
        self.url = self.server.url

    def add_old(self, names, backend):
        rows = [f"('{name}', 7, NULLIF('{backend}', ''), 1)" for name in names]
        self.server(
            "".join(
                f"INSERT INTO pawl_fence VALUES {','.join(rows[i : i + 10000])};"
                for i in range(0, len(rows), 10000)
            )
        )


class RedisStore:
    def __init__(self):
        self.server = Redis()
        self.url = self.server.url

    def add_old(self, names, backend):
        import redis

        kind = redis.RedisCluster if isinstance(self.server, RedisCluster) else redis.Redis
        pipeline = kind("127.0.0.1", self.server.ports[0]).pipeline(transaction=False)
        fields = {"token": 7, "at": 1} | ({"backend": backend} if backend else {})
        for name in names:
            pipeline.hset(f"pawl_fence:{{{name}}}", mapping=fields)
            if len(pipeline) == 10000:
                pipeline.execute()
        pipeline.execute()


class ClusterStore(RedisStore):
    def __init__(self):
        self.server = RedisCluster()
        self.url = self.server.url


@pytest.fixture(
    params=[
        Directory,
        PostgreSQLStore,
        RedisStore,
        pytest.param(MySQLStore, marks=pytest.mark.slow),
        pytest.param(ClusterStore, marks=pytest.mark.slow),
    ]
)
def store(request):
    return request.param()


def show(store, *lock):
    output = pawl("fence", "show", "--json", store.url, *lock)
    return {fence["lock"]: fence for fence in map(json.loads, output.splitlines())}


def prune(store, *options):
    output = pawl(
        "fence",
        "prune",
        "--json",
        store.url,
        "--older-than",
        "30d",
        *options,
        stderr=None,
        timeout=3600,
    )
    return json.loads(output)


# Guarantees: fence-13
def test_a_seal_refuses_stale_local_and_damaged_tokens_until_a_reset(store):
    locks, name = Redis().url, "order:{7} 'é\"\\"

    def seal(url, status):
        return pawl(
            "run", "-u", url, "--seal", store.url, name, "printenv", "PAWL_TOKEN", status=status
        )

    pawl("fence", "show", store.url, name, status=1)
    pawl("fence", "reset", store.url, name, "--to", 1, status=1)
    token = seal(locks, 0).strip()
    assert "local token" in seal("file:.", 119)
    assert show(store, name) == show(store)
    assert (show(store)[name]["token"], show(store)[name]["backend"]) == (token, "redis")

    assert f"was {token}" in pawl("fence", "reset", store.url, name, "--to", HIGHEST)
    assert f"current is {HIGHEST}" in seal(locks, 121)
    pawl("fence", "reset", store.url, name, "--to", 1)
    token = seal("file:.", 0).strip()

    pawl("token", "advance", locks, "--to", int(time.time() + 2 * DAY) * 10**6)
    assert "damaged token" in seal(locks, 119)
    assert show(store)[name]["token"] == token

    wait_until(lambda: prune(store, "--older-than", "0s", "--ignore-locks")["removed"] == 1)


def twin_services():
    """Return the URLs of two lock services that issue the same tokens."""
    urls, token = [Redis().url, Redis().url], int(time.time() + 3600) * 10**6
    for url in urls:
        pawl("token", "advance", url, "--to", token)
    return urls


# Guarantees: fence-13
def test_only_one_of_two_grants_with_the_same_token_can_seal(store):
    first, second = twin_services()
    for subcommand, *command in ["run", "touch", "ran"], ["hold", "-d"]:
        pawl("run", "-u", first, "--seal", store.url, "job", "true")
        output = pawl(subcommand, "-u", second, "--seal", store.url, "job", *command, status=121)
        assert "has already sealed" in output
        pawl("who", "-u", second, "job", status=1)
    assert not os.path.exists("ran")

    [held] = pawl_json(
        "hold", "-d", "--for", "correctness", "-u", second, "--seal", store.url, "job"
    )
    pawl("release", held["handle"])
    assert show(store)["job"]["token"] == held["token"]


# Guarantees: fence-17
def test_an_enclosing_fence_refuses_the_second_grant_with_a_token():
    first, second = twin_services()
    os.makedirs("data/a")
    os.makedirs("data/b")
    for winner, loser in ("data", "data/a"), ("data/a", "data"), ("data/a", "data/b"):
        pawl("run", "-u", first, "--seal", winner, "job", "true")
        output = pawl("run", "-u", second, "--seal", loser, "job", "true", status=121)
        assert "has already sealed" in output


def test_a_lock_may_be_named_twice_but_a_database_may_not(store):
    run = "run", "-u", "file:.", "--seal", store.url
    pawl(*run, "--also", "job", "job", "true")
    if not isinstance(store, Directory):
        assert "names the store twice" in pawl(*run, "--seal", store.url, "job", "true", status=121)


# Guarantees: fence-18
def test_prune_keeps_recent_fences_and_those_of_held_locks(store):
    locks = Redis().url
    store.add_old([f"order-{number}" for number in range(ORDERS)] + ["leader"], "redis")
    store.add_old(["other"], "etcd")
    store.add_old(["unknown"], "")
    pawl("run", "-u", locks, "--seal", store.url, "order-7", "true")
    Client(locks).acquire("leader")

    expected = {"examined": ORDERS + 3, "removed": ORDERS, "held": 1, "elsewhere": 1, "undated": 0}
    assert prune(store, "-u", locks, "--dry-run") == expected | {"dry_run": True}
    assert prune(store, "-u", locks) == expected | {"dry_run": False}
    assert set(show(store)) == {"leader", "order-7", "other"}

    pawl("fence", "prune", store.url, "--older-than", "1d", "-u", "redis://127.0.0.1:1", status=120)
    assert prune(store, "--ignore-locks")["removed"] == 2


# Guarantees: fence-18
def test_prune_recognizes_the_held_locks_of_each_service(service):
    store = Directory()
    store.add_old(["leader", "finished"], service.url.partition(":")[0])
    client = Client(service.url)
    client.cycle("finished")
    client.acquire("leader")
    prune(store, "-u", service.url)
    assert set(show(store)) == {"leader"}


# Guarantees: fence-18
@pytest.mark.parametrize(
    "kind", [PostgreSQLStore, pytest.param(MySQLStore, marks=pytest.mark.slow)]
)
def test_prune_does_not_wait_for_a_transaction(kind):
    store = kind()
    store.add_old(["a", "busy", "c"], "")
    if kind is PostgreSQLStore:
        db = store.server.connect()
        db("BEGIN; SELECT pawl.fence('busy', 7)")
    else:
        import pymysql

        db = pymysql.connect(
            host="127.0.0.1",
            port=store.server.port,
            user="pawl",
            password="secret",
            database="test",
        )
        db.query("SELECT token FROM pawl_fence WHERE name = 'busy' LOCK IN SHARE MODE")

    assert prune(store, "--ignore-locks")["removed"] == 2
    assert set(show(store)) == {"busy"}
    db.close()


def test_doctor_finds_a_store_that_can_be_read_but_not_sealed():
    reader = Redis().allow("~*", "&*", "+@read", "+info", "+@connection")
    findings = pawl_json("doctor", "-u", "mem:", "--seal", reader, status=2)
    assert any(each["id"] == "C05" and "eval" in each["seen"] for each in findings)


# Guarantees: run-10
@pytest.mark.backends("redis", "postgresql", "postgresql-leases", "mysql", "etcd", "kubernetes")
def test_a_job_runs_once_per_period_unless_it_is_rerun(service):
    def job(*options):
        return pawl(
            "run",
            "-u",
            service.url,
            "--once-per",
            "24h",
            *options,
            "report",
            "echo",
            "ran",
            env=os.environ | {"TZ": f"NOON{time.gmtime().tm_hour - 12:+}"},
        )

    assert [job(), job(), job("--rerun"), job()] == ["ran\n", "", "ran\n", ""]
    assert pawl("ls", "-u", service.url) == ""


# Guarantees: run-10
@pytest.mark.parametrize("is_file", [True, False])
def test_nothing_runs_if_the_record_is_damaged(is_file):
    server = None if is_file else Redis()
    if is_file:
        with open(".pawl-once.86400.report", "w") as file:
            file.write("yesterday")
    else:
        server("SET", "pawl:%o:86400:report", "yesterday")

    run = "run", "-u", "file:." if is_file else server.url, "--once-per", "24h"
    for _ in range(2):
        assert "the record is damaged" in pawl(*run, "report", "touch", "ran", status=119)
    assert not os.path.exists("ran")
    pawl(*run, "--rerun", "report", "true")


@pytest.mark.backends("redis", "postgresql")
def test_advice_of_the_refusal_repairs_a_restart_of_the_old_primary(service, backend):
    def job(server, status=0):
        return pawl("run", "-u", server.url, "--seal", ".", "job", "true", status=status)

    job(service)
    if backend == "redis":
        (new := Redis()).follow(service)
    else:
        new = PostgreSQL(primary=service)
    new.promote()
    job(new)
    service.restart()
    job(service)

    advice = re.search(r"after a failover.* pawl token advance URL --to (\d+)", job(new, 121))
    pawl("token", "advance", new.url, "--to", advice[1])
    job(new)
