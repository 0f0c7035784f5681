"""Session locks, SQL functions and other programs map a name to the same advisory key."""

import pytest
from faults.postgresql.common import Database, raises
from harness.libpawl import Client, Invalid
from harness.process import scope

# A key mode, a name, and the equivalent arguments of pg_advisory_lock.
KEYS = [
    *(
        ("hashtextextended", name, f"hashtextextended('{name}', 0)")
        for name in ["payment:order_123", "zażółć 😀", "{a} 100% #2/b", "key:7"]
    ),
    *(
        ("hashtext", name, f"hashtext('{name}')")
        for name in ["payment:order_123", "{a} 100% #2/é", "42", "x"]
    ),
    *(("int8", name, f"'{name}'::bigint") for name in ["8472948291048", str(-(2**63)), "0"]),
    ("int4x2", "1001/45892", "1001, 45892"),
    ("int4x2", "-2147483648/2147483647", "-2147483648, 2147483647"),
    ("int4x2", "orders/order_123", "hashtext('orders'), hashtext('order_123')"),
    ("int4x2", "orders/45892", "hashtext('orders'), 45892"),
    ("int4x2", "1/a/b", "1, hashtext('a/b')"),
    ("fnv1a63", "job", "4999694984129765468"),
    ("fnv1a63", "foobar", "402018224477661160"),  # 0x85944171f73967e8 without the sign bit
    ("java31", "hello", "99162322"),  # "hello".hashCode()
    ("java31", "😀", "1772899"),  # 31 * 0xd83d + 0xde00
    ("java31", "polygenelubricants", "0"),  # hashCode() is Integer.MIN_VALUE
]


# Guarantees: pg-1
def test_each_key_mode_excludes_other_programs(db):
    raw, transaction = db.connect(), db.connect()
    clients = {
        mode: Client(f"{db.url}?advisory-key={mode}") for mode in {mode for mode, *_ in KEYS}
    }
    for mode, name, arguments in KEYS:
        client = clients[mode]
        try_raw = f"SELECT pg_try_advisory_xact_lock({arguments})"
        try_transaction = f"SELECT pawl.try_lock('{name}', key => '{mode}')"
        transaction("BEGIN")

        lock = client.acquire(name, 0)
        assert [entry.name for entry in client.inspect(None)] == [name]
        assert not raw(try_raw), name
        assert not transaction(try_transaction), name
        lock.release()

        assert raw(f"BEGIN; {try_raw}")
        assert client.is_busy(name), name
        assert not transaction(try_transaction), name
        raw("COMMIT")

        assert transaction(try_transaction)
        assert client.is_busy(name) and not raw(try_raw), name
        transaction("COMMIT")


# Guarantees: pg-1
@pytest.mark.parametrize("mode, query", [("java31", ""), ("int4x2", ""), ("int4x2", "&token=off")])
def test_names_with_the_same_key_exclude_each_other(db, mode, query):
    """One client may request both names in the same session, where advisory locks are reentrant."""
    number = db("SELECT hashtext('orders')")
    first, second = ("Aa", "BB") if mode == "java31" else ("orders/7", f"{number}/7")
    client = Client(f"{db.url}?advisory-key={mode}{query}")

    for shared in False, True:
        lock = client.acquire(first, shared=shared)
        assert client.is_busy(second)
        assert client.is_busy(second, shared=True) != shared
        assert client.times_out(second, 1)
        db.await_waiters(0)
        db.await_holders(1)
        lock.release()
        db.await_holders(0)

    # The names also conflict if the first lock was granted after a wait.
    db(f"BEGIN; SELECT pawl.lock('{first}', key => '{mode}')")
    lock = client.start(first)
    db.await_waiters(1)
    db("COMMIT")
    lock.await_grant()
    assert all(client.is_busy(second, shared=shared) for shared in 2 * [False, True])
    lock.release()
    client.acquire(second, 0)
    client.close()
    db.await_holders(0)


def test_malformed_numeric_names_are_rejected(db):
    for mode, names in [
        ("int8", ["12a", "007", "+5", "-0", " 5", str(2**63)]),
        ("int4x2", ["1001", "/1", "1/", "01/1", "1/+1", f"{2**31}/1"]),
    ]:
        for name in names:
            with scope(), pytest.raises(Invalid):
                Client(f"{db.url}?advisory-key={mode}").acquire(name, 0)
            db.admin.fails(f"SELECT pawl.key('{name}', '{mode}')", "22")


def test_keys_ignore_collation_and_search_path(db):
    Client(db.url).acquire("Name")
    db(
        "CREATE COLLATION ci (provider = icu, locale = 'und-u-ks-level2', deterministic = false);"
        "CREATE TABLE job (name text COLLATE ci); INSERT INTO job VALUES ('Name');"
        "CREATE SCHEMA trap; CREATE FUNCTION trap.hashtextextended(text, bigint) RETURNS bigint "
        "LANGUAGE sql AS 'SELECT 7::bigint'; SET search_path = trap, public, pg_catalog"
    )
    assert db("SELECT count(*) FROM job WHERE name = 'nAME'") == 1

    assert not db("BEGIN; SELECT pawl.try_lock(name) FROM job")
    assert db("SELECT pawl.try_lock('nAME')")
    assert db("SELECT pawl.try_lock('Name/7' COLLATE ci, key => 'int4x2')")


# Guarantees: pg-1
@pytest.mark.parametrize(
    "encoding, name, fnv1a63",
    [
        ("LATIN1", "é", 775207407765167617),
        ("SQL_ASCII", "é", 775207407765167617),
        ("EUC_JP", "錠", 9094534681461733768),
    ],
)
def test_keys_match_in_databases_with_other_encodings(server, encoding, name, fnv1a63):
    """The server converts the name, except with SQL_ASCII."""
    db = Database(server, f"ENCODING '{encoding}' LOCALE 'C' TEMPLATE template0").init()
    client = Client(db.url)
    lock = client.acquire(name)
    assert not db(f"BEGIN; SELECT pawl.try_lock('{name}')")
    assert not db(f"SELECT pg_try_advisory_xact_lock(hashtextextended('{name}', 0))")
    lock.release()
    assert db(f"SELECT pawl.try_lock('{name}')") and client.is_busy(name)

    assert db(f"SELECT id FROM pawl.key('{name}', 'fnv1a63')") == fnv1a63
    assert db(f"SELECT id FROM pawl.key('{name}', 'java31')") == ord(name)

    unaffected = client.acquire("ascii")
    if encoding == "SQL_ASCII":
        client.cycle("😀")
    else:
        with raises(Invalid, "no equivalent"):
            client.cycle("😀")
    unaffected.release()


def test_client_settings_do_not_override_the_url_or_change_keys(db, monkeypatch):
    Client(db.url).acquire("é")
    assert not db.connect(client_encoding="LATIN1")("BEGIN; SELECT pawl.try_lock('é')")

    with monkeypatch.context() as patch:
        for name, value in {
            "PGHOST": "/nowhere",
            "PGPORT": "1",
            "PGDATABASE": "nowhere",
            "PGUSER": "unknown",
            "PGOPTIONS": "-c search_path=nowhere",
            "PGAPPNAME": "other",
            "PGCLIENTENCODING": "LATIN1",
            "PGDATESTYLE": "German",
            "PGTZ": "Asia/Kathmandu",
        }.items():
            patch.setenv(name, value)
        client = Client(db.url)
        assert client.is_busy("é") and not client.is_busy("other")
