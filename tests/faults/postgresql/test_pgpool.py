"""Locks through Pgpool-II, which sends every SELECT that it can to a standby."""

import signal

import pytest
from harness.command import pawl, pawl_json
from harness.libpawl import Client
from harness.process import PAWL, background
from harness.proxy import Proxy
from harness.servers import PostgreSQL
from harness.servers.base import Server, find_program
from harness.timing import PATIENCE, wait_until

HINT = b"/*NO LOAD BALANCE*/"
pytestmark = pytest.mark.slow


class Pgpool(Server):
    kill_signal = signal.SIGINT
    url_at, is_ready, __call__ = PostgreSQL.url_at, PostgreSQL.is_ready, PostgreSQL.__call__
    sql_url = PostgreSQL.sql_url

    def __init__(self, primary):
        super().__init__()
        self.command = [
            find_program("pgpool"),
            "-n",
            "-f",
            self.directory / "pgpool.conf",
            "-F",
            self.directory / "pcp.conf",
        ]
        settings = {
            "backend_clustering_mode": "streaming_replication",
            "sr_check_user": "postgres",
            "listen_addresses": "127.0.0.1",
            "port": self.port,
            "pcp_listen_addresses": "",
            "socket_dir": self.directory,
            "pcp_socket_dir": self.directory,
            "logdir": self.directory,
            "pid_file_name": self.directory / "pid",
            "num_init_children": 12,
            "load_balance_mode": "on",
            "statement_level_load_balance": "on",
            "disable_load_balance_on_write": "off",
            "write_function_list": "nextval,setval,.*pg_backend_pid",
        }
        for i, server in enumerate([primary, PostgreSQL(primary=primary)]):
            settings |= {
                f"backend_hostname{i}": "127.0.0.1",
                f"backend_port{i}": server.port,
                f"backend_weight{i}": i,
            }
        (self.directory / "pgpool.conf").write_text(
            "".join(
                f"{name} = {value!r}\n" if isinstance(value, int) else f"{name} = '{value}'\n"
                for name, value in settings.items()
            )
        )
        (self.directory / "pcp.conf").touch()
        self.start()


@pytest.fixture
def lock():
    """The lock "n", which a direct client of `lock.primary` holds."""
    primary = PostgreSQL().init()
    lock = Client(primary.url).acquire()
    lock.primary = primary
    lock.twin = Client(
        f"{primary.url}?advisory-key=hashtext"
    ).acquire()  # for the clients without tokens
    return lock


def test_locks_work_through_a_load_balancer(lock):
    pool = Pgpool(lock.primary)
    for query in "session", "session&token=off&advisory-key=hashtext", "transaction":
        url = f"{pool.url}?pooler={query}"
        pawl("run", "-u", url, "-n", "n", "true", status=123)
        pawl("run", "-u", url, "-n", "-s", "n", "true", status=123)
        assert len(pawl_json("who", "-u", url, "n")[0]["holders"]) == 1
        pawl("run", "-u", url, "--slots", 2, "free", "true")
        if "token=off" not in query:
            pawl("run", "-u", url, "--once-per", "24h", f"once-{query}", "true")

    waiter = background(
        PAWL,
        "run",
        "-u",
        f"{pool.url}?pooler=session&token=off&advisory-key=hashtext",
        "n",
        "test",
        "-e",
        "released",
    )
    wait_until(lambda: any(not entry.held for entry in lock.twin.client.inspect()))
    open("released", "w").close()
    lock.twin.release()
    assert waiter.wait(PATIENCE) == 0


def test_lock_statement_that_reaches_a_standby_grants_nothing(lock, directory):
    """The proxy hides pawl's hint from the pooler. The handshake still goes to the primary."""
    proxy = Proxy(Pgpool(lock.primary))
    proxy.requests.rewrite = lambda data: data.replace(HINT, b" " * len(HINT))
    url = f"{proxy.url}?sslmode=disable&pooler=session&token=off&advisory-key=hashtext"
    for options in "-n", "-n -s", "-w 1s", "-n --also other":
        output = pawl("run", "-u", url, *options.split(), "n", "touch", "ran", status=120)
        assert "sent a statement to a standby" in output
    assert not (directory / "ran").exists()
