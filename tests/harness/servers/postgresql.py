"""PostgreSQL and PgBouncer."""

import contextlib
import glob
import os
import signal
import socket

import psycopg

from ..process import defer, run
from ..timing import wait_until
from .base import Server, find_program


class Connection(psycopg.Connection):
    """A connection in autocommit mode."""

    def __call__(self, sql):
        """Run one or more statements, and return the first value of the last one, or None."""
        cursor = self.execute(sql, prepare=False)
        while cursor.nextset():
            pass
        row = cursor.pgresult.ntuples and cursor.fetchone()
        return row[0] if row else None

    @property
    def pid(self):
        return self.pgconn.backend_pid

    def fails(self, sql, sqlstate, fragment=""):
        """Assert that the SQLSTATE starts with `sqlstate` and the message contains `fragment`."""
        try:
            self(sql)
        except psycopg.Error as error:
            text = f"{error.sqlstate} {error}"
            assert text.startswith(sqlstate) and fragment in text, f"{sql}: {text}"
            return str(error)
        raise AssertionError(f"no error: {sql}")

    def send(self, sql):
        """Start one statement that returns an integer."""
        self.pgconn.send_query(sql.encode())

    def receive(self):
        """Wait for the statement of `send`. Return its integer, or the SQLSTATE of its error."""
        [result] = iter(self.pgconn.get_result, None)
        sqlstate = result.error_field(psycopg.pq.DiagnosticField.SQLSTATE)
        return sqlstate.decode() if sqlstate else int(result.get_value(0, 0))


class PostgreSQL(Server):
    """Call the object to run SQL as the superuser, on a new connection."""

    has_leases = False
    needs_init = True
    user = "postgres" if os.geteuid() == 0 else None  # The server refuses to run as root.
    kill_signal = signal.SIGQUIT  # SIGKILL would leak shared memory.

    def __init__(self, *options, primary=None, skewed=False, **settings):
        """An option is a setting such as "fsync=on".

        With `primary`, this is a standby that has all the data that the primary has now.
        """
        super().__init__(skewed)
        settings = {
            "port": self.port,
            "listen_addresses": "127.0.0.1",
            "fsync": "off",
            "unix_socket_directories": self.directory,
            "shared_buffers": "16MB",
        } | settings
        self.command = [self.program("postgres"), "-D", self.data]
        self._settings = settings | dict(option.split("=", 1) for option in options)
        if primary:
            self.copy_from(primary)
        self.start()

    def copy_from(self, primary):
        """Create the data directory of a standby."""
        self._set_up("pg_basebackup", "-d", primary.sql_url, "-R", "-X", "stream", "-c", "fast")
        self._configure()

    @staticmethod
    def program(name):
        versions = sorted(glob.glob("/usr/lib/postgresql/*/bin"), reverse=True)
        return find_program(name, os.environ.get("PAWL_TEST_PG_BINDIR") or ":".join(versions))

    def _set_up(self, program, *arguments):
        run(
            self.program(program),
            "-D",
            self.data,
            "--no-sync",
            *arguments,
            cwd=self.directory,
            user=self.user,
            group=self.user,
        )

    def __call__(self, sql):
        with Connection.connect(self.sql_url, autocommit=True) as connection:
            return connection(sql)

    def connect(self, database="postgres", **options):
        """Return a Connection that lasts until the test ends. `options` are keywords of libpq."""
        connection = Connection.connect(self.sql_url, dbname=database, autocommit=True, **options)
        defer(connection.close)
        return connection

    def url_at(self, ports):
        return f"postgresql://postgres@127.0.0.1:{ports[0]}/postgres"

    @property
    def sql_url(self):
        """The URL of this process, for clients other than pawl."""
        return PostgreSQL.url_at(self, [self.port])

    def spawn(self):
        if not self.data.exists():
            self.create_data(
                lambda: self._set_up(
                    "initdb", "-U", "postgres", "-A", "trust", "-E", "UTF8", "--locale=C"
                )
            )
            self._configure()
        super().spawn()

    def _configure(self):
        """ALTER SYSTEM overrides this file, but not the command line."""
        with open(self.data / "postgresql.conf", "a") as file:
            file.writelines(f"{name} = '{value}'\n" for name, value in self._settings.items())

    def is_ready(self):
        with contextlib.suppress(psycopg.OperationalError):
            return self("SELECT true")

    def set_password(self, password):
        verb = "ALTER" if self("SELECT to_regrole('app')") else "CREATE"
        self(f"{verb} ROLE app LOGIN PASSWORD '{password}'")
        if verb == "CREATE":
            rules = self.data / "pg_hba.conf"
            rules.write_text("host all app 127.0.0.1/32 scram-sha-256\n" + rules.read_text())
            self.reload()

    def enable_tls(self, certificate, key):
        for source, name in (certificate, "server.crt"), (key, "server.key"):
            run("install", "-m600", "-o", self.user or os.geteuid(), source, self.data / name)
        self.set("ssl", "on")

    def set(self, name, value):
        self(f"ALTER SYSTEM SET {name} = '{value}'")
        self.reload()

    def stop_replication(self):
        """Keep a standby from receiving further changes."""
        self.set("primary_conninfo", "")
        wait_until(lambda: not self("SELECT count(*) FROM pg_stat_wal_receiver"))

    def promote(self):
        self("SELECT pg_promote(false)")
        wait_until(lambda: not self("SELECT pg_is_in_recovery()"))

    def reload(self):
        """Read the configuration files again, and wait until new connections use them."""
        loaded = self("SELECT pg_conf_load_time()")
        self("SELECT pg_reload_conf()")
        wait_until(lambda: self("SELECT pg_conf_load_time()") != loaded)


class PgBouncer(Server):
    """A pooler for all databases of a server or proxy. Its URL does not declare the pooler."""

    user = PostgreSQL.user

    def __init__(self, server, pool_mode="transaction", connect_query=None, **settings):
        super().__init__()
        settings = {
            "listen_addr": "127.0.0.1",
            "listen_port": self.port,
            "unix_socket_dir": "",
            "auth_type": "any",
            "pool_mode": pool_mode,
        } | settings
        target = f"host=127.0.0.1 port={server.ports[0]} user=postgres"
        target += f" connect_query='{connect_query}'" if connect_query else ""
        (self.directory / "ini").write_text(
            f"[databases]\n* = {target}\n[pgbouncer]\n"
            + "".join(f"{name} = {value}\n" for name, value in settings.items())
        )
        self.command = [find_program("pgbouncer"), "ini"]
        self.start()

    url_at, connect, __call__ = PostgreSQL.url_at, PostgreSQL.connect, PostgreSQL.__call__
    sql_url = PostgreSQL.sql_url

    def is_ready(self):
        socket.create_connection(("127.0.0.1", self.port), 2).close()
        return True


class PostgreSQLLeases(PostgreSQL):
    """Its URL selects leases, and leads through PgBouncer with the default pool.

    Faults affect the server. Passwords and TLS are also the server's, so they bypass the pooler.
    """

    has_leases = True
    pooler = None

    def __init__(self, *options, **settings):
        super().__init__(*options, **settings)
        self.pooler = PgBouncer(self, server_login_retry=0)  # The default adds 15 s to an outage.
        self.ports = self.pooler.ports

    def url_at(self, ports):
        return super().url_at(ports) + "?lease=on"

    def is_ready(self):
        with contextlib.suppress(psycopg.OperationalError):
            return self("SELECT true") and (not self.pooler or self.pooler("SELECT true"))

    def set_password(self, password):
        super().set_password(password)
        self("SELECT pawl.grant_fence('app')")
        self.ports = [self.port]

    def enable_tls(self, certificate, key):
        super().enable_tls(certificate, key)
        self.ports = [self.port]
