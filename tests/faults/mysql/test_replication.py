"""Former primaries, replicas and Galera. The account of these tests has all privileges."""

import os
import shutil
import signal
from pathlib import Path

import pytest
from faults.redis.probe import OK, Probe
from faults.test_lease_rows import start_waiters
from harness.command import pawl
from harness.libpawl import DEGRADED, WAITING, Client, Unreachable
from harness.process import reserve_port
from harness.servers import MySQL
from harness.timing import PATIENCE, let_pass, wait_until

ROWS = "SELECT * FROM pawl_lease ORDER BY name; SELECT * FROM pawl_period"
GALERA = Path("/usr/lib/galera/libgalera_smm.so")


# Guarantees: mysql-6
@pytest.mark.parametrize("options", [[], ["--sql-mode="]], ids=["strict", "lenient"])
def test_former_primary_refuses_each_operation(options):
    server = MySQL(*options).init()
    for operation in "acquire", "renew", "verify", "release", "cancel":
        for count in 1, 3:
            probe = Probe(server.url, backend="mysql")
            names = [f"{operation} {i} of {count}" for i in range(count)]
            for _ in range(3):
                probe.cycle(names[0])
            attempts = list(map(probe.attempt if operation == "acquire" else probe.hold, names))

            before = server(f"SET GLOBAL read_only = 1; {ROWS}")
            assert OK not in probe.run(operation, attempts), names
            assert count > 1 or "is read-only" in attempts[0].error.message, names
            assert server(f"{ROWS}; SET GLOBAL read_only = 0") == before, names


# Guarantees: mysql-6
@pytest.mark.slow
def test_connected_clients_get_nothing_from_a_former_primary():
    server = MySQL().init()
    adopter, extender = Client(server.url), Client(server.url)
    ticket = adopter.acquire("reserved").detach()
    fixed = extender.acquire("fixed", fixed=True)
    holder = Client(server.url, ttl=4).acquire()
    [waiter] = start_waiters(server.url, ["n"])

    before = server(f"SET GLOBAL read_only = 1; {ROWS}")
    with pytest.raises(Unreachable, match="is read-only"):
        adopter.acquire("reserved", wait=0, ticket=ticket)
    with pytest.raises(Unreachable, match="is read-only"):
        fixed.extend(3600)
    assert holder.lost_within(PATIENCE)
    let_pass(1)
    assert server(ROWS) == before

    server("SET GLOBAL read_only = 0")
    waiter.await_grant()
    adopter.acquire("reserved", ticket=ticket)


def test_standby_leaves_a_former_primary_while_the_lock_is_busy():
    server, events = MySQL().init(), []
    Client(server.url).acquire(ttl=3600)
    Client(server.url, observe=lambda event: events.append(event.type)).start()
    wait_until(lambda: WAITING in events)
    server("SET GLOBAL read_only = 1")
    wait_until(lambda: DEGRADED in events)


@pytest.mark.slow
@pytest.mark.parametrize("binlog_format", ["STATEMENT", "MIXED", "ROW"])
def test_read_only_replica_applies_every_statement(binlog_format):
    options = "--log-bin=log", "--sync-binlog=0", f"--binlog-format={binlog_format}"
    primary = MySQL(*options, "--server-id=1").init()
    replica = MySQL(*options, "--server-id=2").init()

    # The primary's log inserts this row. A logged deletion would use up the primary's next GTID.
    replica("SET sql_log_bin = 0; DELETE FROM pawl_schema")
    source = (
        f"SOURCE TO SOURCE_HOST = '127.0.0.1', SOURCE_PORT = {primary.port}, "
        "SOURCE_USER = 'pawl', SOURCE_PASSWORD = 'secret'"
    )
    if "MariaDB" in primary("SELECT VERSION()"):
        replica(f"CHANGE {source.replace('SOURCE', 'MASTER')}")
    else:
        (replica.data / "auto.cnf").unlink()  # It has the UUID that both servers have copied.
        replica.restart()
        replica(f"CHANGE REPLICATION {source}, GET_SOURCE_PUBLIC_KEY = 1")
    replica("SET GLOBAL read_only = 1; START REPLICA")

    probe, client = Probe(primary.url, backend="mysql"), Client(primary.url)
    for number, count in enumerate([1, 1, 1, 5]):
        attempts = [probe.attempt(f"it's \\ é {number} {i}") for i in range(2 * count)]
        assert set(probe.run("acquire", attempts[:count])) == {OK}
        assert set(probe.run("acquire", attempts[count:])) == {OK}
        assert set(probe.run("renew", attempts)) == {OK}
        assert set(probe.run("release", attempts[:count])) == {OK}
    assert probe.hold("cancelled").cancel()
    client.acquire(ticket=client.acquire().detach())
    pawl("run", "-u", primary.url, "--once-per", "1h", "job", "true")
    wait_until(lambda: replica(ROWS) == primary(ROWS))


def start_galera(size):
    """The nodes start with equal data, so a state transfer only passes the donor's position."""
    script = Path("wsrep_sst_position").absolute()
    script.write_text(
        """#!/bin/sh
        while [ $# -gt 0 ]; do case $1 in --role) role=$2;; --gtid) gtid=$2;; esac; shift; done
        if [ "$role" = donor ]; then echo "$gtid 0" >"$0.state"; echo "done $gtid"; exit; fi
        rm -f "$0.state"
        echo ready 127.0.0.1:1
        until [ -s "$0.state" ]; do sleep 0.1; done
        cat "$0.state"
        """
    )
    script.chmod(0o755)

    nodes = [MySQL().init() for _ in range(size)]
    peer = ""
    for node in nodes:
        address = f"127.0.0.1:{reserve_port()}"
        node.command = [word for word in node.command if "--init-file" not in str(word)] + [
            "--binlog-format=ROW",
            "--wsrep-on",
            f"--wsrep-provider={GALERA}",
            "--wsrep-sst-method=position",
            f"--wsrep-node-address={address}",
            f"--wsrep-cluster-address=gcomm://{peer}",
            f"--wsrep-provider-options=gmcast.listen_addr=tcp://{address};gcache.size=16M;"
            f"ist.recv_addr=127.0.0.1:{reserve_port()}",
        ]
        node.kill(signal.SIGTERM)
        if peer:
            node.erase()
            shutil.copytree("seed", node.data)
        else:
            node.start()
            node.kill(signal.SIGTERM)
            shutil.copytree(node.data, "seed")
        node.start()
        wait_until(lambda: "Synced" in node("SHOW STATUS LIKE 'wsrep_local_state_comment'"))
        peer = address
    return nodes


@pytest.mark.full
def test_ticket_works_on_every_galera_node_while_it_lags(monkeypatch):
    if not GALERA.exists() or "PAWL_TEST_MYSQL_BINDIR" in os.environ:
        pytest.skip("needs Debian's MariaDB and galera-4")
    monkeypatch.setenv("PATH", os.getcwd(), prepend=":")
    nodes = start_galera(3)
    nodes[0]("CREATE TABLE bulk (id INT PRIMARY KEY)")

    for i, node in enumerate(nodes):
        source = nodes[i - 1]
        sender, adopter = Client(source.url), Client(node.url)
        sender.connect()
        adopter.connect()

        # The other nodes start to apply this transaction when it has committed.
        source(f"INSERT INTO bulk SELECT seq + {i}e6 FROM seq_1_to_150000")
        ticket = sender.acquire().detach()
        adopter.acquire(ticket=ticket).release()
