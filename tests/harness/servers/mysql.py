"""MariaDB and MySQL."""

import os
import socket
from pathlib import Path

from ..process import run
from .base import Server, find_program

# The server that was chosen for the whole run overrides the choice of a test.
_CHOSEN = os.environ.get("PAWL_TEST_MYSQL_BINDIR")


class MySQL(Server):
    """MariaDB, or the MySQL in $PAWL_TEST_MYSQL_BINDIR. Call the object to run SQL."""

    needs_init = True

    def __init__(self, *options, skewed=False):
        super().__init__(skewed)
        common = ["--no-defaults", f"--datadir={self.data}", f"--tmpdir={self.directory}"]
        common += ["--user=root"] if os.geteuid() == 0 else []
        directory = _CHOSEN or os.environ.get("PAWL_TEST_MYSQL_BINDIR")
        if directory and not Path(directory, "mariadbd").exists():
            server = [
                find_program("mysqld", directory),
                *common,
                "--skip-performance-schema",
                "--loose-innodb-redo-log-capacity=8M",
                "--loose-mysqlx=OFF",
            ]
            self._install = [*server, "--initialize-insecure"]
        else:
            common += ["--innodb-log-file-size=8M"]
            server = [find_program("mariadbd", directory), *common]
            self._install = [
                find_program("mariadb-install-db", directory),
                *common,
                "--skip-test-db",
                "--skip-name-resolve",
            ]

        (self.directory / "init.sql").write_text(
            "CREATE DATABASE IF NOT EXISTS test;\n"
            "CREATE USER IF NOT EXISTS pawl IDENTIFIED BY 'secret';\n"
            "GRANT ALL ON *.* TO pawl WITH GRANT OPTION;\n"
        )
        self.command = [
            *server,
            f"--init-file={self.directory}/init.sql",
            f"--socket={self.directory}/socket",
            "--bind-address=127.0.0.1",
            f"--port={self.port}",
            "--skip-name-resolve",
            "--character-set-server=utf8mb4",
            "--max-connect-errors=100000",
            "--max-connections=500",
            *options,
        ]
        self.start()

    def __call__(self, sql):
        return run(
            "mariadb",
            "--no-defaults",
            "--default-character-set=utf8mb4",
            "-Nupawl",
            "-psecret",
            "-S",
            self.directory / "socket",
            "test",
            input=sql,
        )

    def url_at(self, ports):
        return f"mysql://pawl:secret@127.0.0.1:{ports[0]}/test"

    def spawn(self):
        if not self.data.exists():
            self.create_data(lambda: run(*self._install))
        super().spawn()

    def is_ready(self):
        """The server listens before it has run init.sql, but sends no handshake until then."""
        with socket.create_connection(("127.0.0.1", self.port), 2) as connection:
            return connection.recv(1)

    def lose_data(self):
        """Creating the system tables again would take seconds."""
        self("DROP DATABASE test")
        self.restart()
        self.init()

    def set_password(self, password):
        self(
            f"CREATE USER IF NOT EXISTS app; ALTER USER app IDENTIFIED BY '{password}'; "
            "GRANT SELECT, INSERT, UPDATE, DELETE ON test.* TO app"
        )
