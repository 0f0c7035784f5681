"""Connection options, and the servers that pawl refuses."""

import pytest
from faults.postgresql.common import connect_fails, next_token, raises, replace_builtin
from harness.command import doctor_problems, make_certificate
from harness.libpawl import Client, Denied, Error, Invalid, Lost, Unreachable, Unsafe
from harness.proxy import Proxy
from harness.servers import PgBouncer, PostgreSQL
from harness.timing import PATIENCE


def write_private(path, text):
    path.touch(0o600)
    path.write_text(text + "\n")


def test_connect_distinguishes_its_failures(bare):
    connect_fails(bare.url, Unsafe, "pawl init")
    connect_fails("postgresql://127.0.0.1:1/x", Unreachable)
    url = bare.url_as("postgres:s3cret") + "nowhere"
    assert "s3cret" not in connect_fails(url, Denied, "nowhere")


@pytest.mark.parametrize("value", ["5x", "1.5", "4294967301", "0", "1001", "-1"])
def test_malformed_max_waiters_is_refused(value):
    with raises(Invalid, "max-waiters must be"):
        Client(f"postgresql://127.0.0.1/x?max-waiters={value}")


# Guarantees: pg-19
def test_doctor_detects_unenforced_locks(bare):
    url = f"{bare.url}?token=off&advisory-key=hashtext"
    next_token(url)
    replace_builtin(bare, "pg_try_advisory_lock(bigint)", "boolean", "RETURN true")
    assert any(
        "does not enforce advisory locks" in each.observed for each in Client(url).findings()
    )


def test_release_reports_a_loss_if_unlock_returns_false(bare):
    lock = Client(f"{bare.url}?token=off&advisory-key=hashtext").acquire()
    replace_builtin(bare, "pg_advisory_unlock(bigint)", "boolean", "RETURN false")
    with pytest.raises(Lost, match="."):
        lock.release()


def test_password_comes_from_the_url_or_a_password_file(db, directory, monkeypatch):
    db("ALTER ROLE locked PASSWORD 'p@:/#%+= é'")
    assert "s3cret" not in connect_fails(db.url_as("locked:s3cret"), Denied, "28P01")
    next_token(db.url_as("locked:p%40%3A%2F%23%25+%3D%20%C3%A9"))

    url = db.url_as("locked")
    connect_fails(f"{url}?passfile=/nowhere", Denied, "no password supplied")
    write_private(directory / ".pgpass", rf"127.0.0.1:{db.ports[0]}:{db.name}:locked:p@\:/#%+= é")
    next_token(f"{url}?passfile={directory}/.pgpass")
    monkeypatch.setenv("HOME", str(directory))
    next_token(url)


def test_service_file_supplies_connection_options(db, directory, monkeypatch):
    write_private(
        directory / "services",
        f"[mine]\nhost=127.0.0.1\nport={db.ports[0]}\nuser=postgres\ndbname={db.name}",
    )
    monkeypatch.setenv("PGSERVICEFILE", f"{directory}/services")
    next_token("postgresql:service=mine")

    with pytest.raises(Invalid):  # Without a scheme, the string selects no backend.
        Client("service=mine")
    with raises(Invalid, '"other" not found'):
        Client("postgresql:///?service=other")


@pytest.mark.parametrize(
    "query, prefix", [("passfile=file", "*:*:*:*:"), ("service=app", "[app]\npassword=")]
)
def test_files_are_read_for_each_connection(db, directory, monkeypatch, query, prefix):
    def set_password(password):
        db(f"ALTER ROLE locked PASSWORD '{password}'")
        write_private(directory / "file", prefix + password)

    monkeypatch.setenv("PGSERVICEFILE", "file")
    set_password("first")
    lock = Client(f"{db.url}?{query}".replace("postgres@", "locked@")).acquire()

    set_password("second")
    db(f"SELECT pg_terminate_backend({db.backend()})")
    assert lock.lost_within(PATIENCE)
    lock.abandon()
    lock.client.cycle()


@pytest.mark.slow
def test_tls_works_and_doctor_warns_unless_the_name_is_verified(monkeypatch):
    server = PostgreSQL().init()
    authority, _ = make_certificate("ca")
    server.enable_tls(*make_certificate("server", authority="ca"))
    monkeypatch.setenv("SSL_CERT_FILE", str(authority))

    next_token(f"{server.url}?sslmode=verify-full")
    connect_fails(f"{server.url}?sslmode=verify-full&host=localhost", Denied, "does not match")
    connect_fails(f"{server.url}?sslmode=verify-ca", Denied, "authority with sslrootcert=FILE")

    assert "C08 warning" not in doctor_problems(f"{server.url}?sslmode=verify-full")
    for mode in "require", f"verify-ca&sslrootcert={authority}":
        assert "C08 warning" in doctor_problems(f"{server.url}?sslmode={mode}")


# Guarantees: pg-18
@pytest.mark.slow
def test_host_list_selects_the_primary(db):
    standby = PostgreSQL(primary=db.server)
    connect_fails(db.url_at(standby.ports), Unreachable, "is a standby")

    url = db.url_at([1, standby.port, *db.ports])
    next_token(url)
    next_token(f"{url}?target_session_attrs=read-write")
    Client(f"{url}?target_session_attrs=primary").acquire()
    assert Client(db.url).is_busy()


# Guarantees: pg-18
@pytest.mark.slow
def test_unresponsive_hosts_do_not_hide_a_healthy_one(db):
    """PgBouncer accepts logins without its server, once it has been connected to it."""
    proxy = Proxy(db)
    pooler = PgBouncer(proxy, "session")
    with db.connect(port=pooler.port) as connection:
        connection("SELECT 1")
    proxy.frozen = True
    next_token(db.url_at([*proxy.ports, pooler.port, *db.ports]) + "?pooler=session")


# Guarantees: pg-8
@pytest.mark.parametrize("target", ["ROLE app IN DATABASE", "DATABASE"])
def test_defaults_of_the_role_or_database_do_not_affect_locks(db, target):
    """These would end a lock early, or change the meaning of pawl's statements."""
    for setting in [
        "statement_timeout = '300ms'",
        "lock_timeout = '300ms'",
        "idle_session_timeout = '1s'",  # longer, because it applies until pawl overrides it
        "idle_in_transaction_session_timeout = '300ms'",
        "default_transaction_isolation = serializable",
        "search_path = nowhere",
        "synchronous_commit = off",
        "client_min_messages = debug1",
    ]:
        db(f"ALTER {target} {db.name} SET {setting}")

    lock, contender = Client(db.url_as("app")).acquire(), Client(db.url_as("app"))
    contender.cycle("connected")
    assert contender.times_out("n", 1.5)
    lock.verify()
    lock.release()
    contender.cycle()


def test_tokens_are_flushed_without_wal_functions(bare):
    bare(f"ALTER DATABASE {bare.name} OWNER TO owner")
    url = bare.url_as("owner")
    Client(url).init()
    last = next_token(url)

    replace_builtin(bare, "pg_current_wal_lsn()", "pg_lsn", "RAISE SQLSTATE '55000'")
    assert next_token(url) > last

    bare(
        "ALTER FUNCTION pg_current_wal_flush_lsn RENAME TO flushed;"
        "REVOKE EXECUTE ON FUNCTION pg_control_system FROM PUBLIC"
    )
    with raises(Error, "binding's install again, or add ?token=off"):
        next_token(url)

    Client(url).init()
    for issue in 2 * [lambda: next_token(url), lambda: bare("SELECT pawl.next_token()")]:
        position, previous = bare("SELECT pg_current_wal_insert_lsn()"), last
        last = issue()
        assert last > previous
        assert bare(f"SELECT flushed() > '{position}'")
