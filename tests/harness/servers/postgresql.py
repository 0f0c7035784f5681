"""PostgreSQL and PgBouncer."""

import contextlib
import glob
import os
import signal
import socket

import psycopg

from ..process import run
from ..timing import wait_until
from .base import Server, find_program


class PostgreSQL(Server):
    """Call the object to run SQL as the superuser, on a new connection."""

    has_leases = False
    needs_init = True
    user = "postgres" if os.geteuid() == 0 else None  # The server refuses to run as root.
    kill_signal = signal.SIGQUIT  # SIGKILL would leak shared memory.

    def __init__(self, *options, primary=None, skewed=False, **settings):
        """An option is a setting such as "fsync=on". With `primary`, this is a standby."""
        super().__init__(skewed)
        settings = {"port": self.port, "listen_addresses": "127.0.0.1", "fsync": "off",
                    "unix_socket_directories": self.directory, "shared_buffers": "16MB"} | settings
        self.command = [self.program("postgres"), "-D", self.data]
        self._settings = settings | dict(option.split("=", 1) for option in options)
        if primary:
            self.copy_from(primary)
        self.start()

    def copy_from(self, primary):
        """Create the data directory of a standby."""
        self._set_up("pg_basebackup", "-d", primary.url, "-R", "-X", "stream", "-c", "fast")
        self._configure()

    @staticmethod
    def program(name):
        versions = sorted(glob.glob("/usr/lib/postgresql/*/bin"), reverse=True)
        return find_program(name, os.environ.get("PAWL_TEST_PG_BINDIR") or ":".join(versions))

    def _set_up(self, program, *arguments):
        run(self.program(program), "-D", self.data, "--no-sync", *arguments, cwd=self.directory,
            user=self.user, group=self.user)

    def __call__(self, sql):
        with self.connect() as connection:
            return connection(sql)

    def connect(self, database="postgres"):
        """Return a connection in autocommit mode. Call it to run SQL and get the first value."""
        class Connection(psycopg.Connection):
            def __call__(self, sql):
                cursor = self.execute(sql, prepare=False)
                while cursor.nextset():
                    pass
                row = cursor.description and cursor.fetchone()
                return row[0] if row else None

        return Connection.connect(self.url, dbname=database, autocommit=True)

    def url_at(self, ports):
        return f"postgresql://postgres@127.0.0.1:{ports[0]}/postgres"

    def spawn(self):
        if not self.data.exists():
            self.create_data(lambda: self._set_up(
                "initdb", "-U", "postgres", "-A", "trust", "-E", "UTF8", "--locale=C"))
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

    def reload(self):
        """Read the configuration files again, and wait until new connections use them."""
        loaded = self("SELECT pg_conf_load_time()")
        self("SELECT pg_reload_conf()")
        wait_until(lambda: self("SELECT pg_conf_load_time()") != loaded)


class PgBouncer(Server):
    """A pooler for all databases of `server`. Its URL does not declare the pooler."""

    user = PostgreSQL.user

    def __init__(self, server, pool_mode="transaction", **settings):
        super().__init__()
        settings = {"listen_addr": "127.0.0.1", "listen_port": self.port, "unix_socket_dir": "",
                    "auth_type": "any", "pool_mode": pool_mode} | settings
        (self.directory / "ini").write_text(
            f"[databases]\n* = host=127.0.0.1 port={server.port} user=postgres\n[pgbouncer]\n"
            + "".join(f"{name} = {value}\n" for name, value in settings.items()))
        self.command = [find_program("pgbouncer"), "ini"]
        self.start()

    url_at, connect, __call__ = PostgreSQL.url_at, PostgreSQL.connect, PostgreSQL.__call__

    def is_ready(self):
        socket.create_connection(("127.0.0.1", self.port), 2).close()
        return True
