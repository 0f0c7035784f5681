#!/usr/bin/python3 -B
"""Usage: with-servers sentinel -- election.py LANGUAGE=WORKER...

Tests leader election across a Sentinel failover that loses the leaders' locks. Each language has
one election, named after it, with a candidate, a follower and `pawl run --repeat` as a rival.

A worker receives a role and the two URLs, and uses a TTL of 45 s, which outlasts a stall.
- "lead" campaigns with the label "candidate". In each term it increments the balance as in
  balance.py, waits until it is cancelled, prints "cancelled TOKEN", and increments again.
- "follow" prints "LABEL TOKEN" for each leader that it sees.
"""

import asyncio
import os
import signal
import subprocess
import sys

import psycopg
from balance import SCHEMA, TIMEOUT_SECONDS, History, Worker

LOCK_URL = os.environ["PAWL_TEST_SENTINEL"]
DATABASE_URL = os.environ["PAWL_TEST_POSTGRESQL"]
SENTINEL_PORT = os.environ["PAWL_TEST_SENTINEL_PORT"]

# The rival writes, and then leads until it reads a line.
RIVAL_JOB = """psql -Xq "$PAWL_TEST_POSTGRESQL" -o /dev/null -c "
    SELECT pawl.fence('$0', $PAWL_TOKEN);
    INSERT INTO ledger(token, language) VALUES ($PAWL_TOKEN, '$0')" &&
    echo ok $PAWL_TOKEN && read _"""


def redis(port, command):
    return subprocess.check_output(["redis-cli", "-p", port, *command.split()], text=True).split()


def primary_port():
    return redis(SENTINEL_PORT, "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster")[1]


async def until(condition):
    while not condition():
        await asyncio.sleep(0.1)


async def fail_over(port, ready):
    """Kills the primary once every election is ready, and has Sentinel promote the replica."""
    pid = dict(line.partition(":")[::2] for line in redis(port, "INFO server"))["process_id"]
    await ready.wait()
    os.kill(int(pid), signal.SIGKILL)

    # Sentinel refuses or abandons a failover unless the replica has replied recently.
    while primary_port() == port:
        redis(SENTINEL_PORT, "SENTINEL FAILOVER mymaster")
        await asyncio.sleep(0.1)


async def elect(name, path, database, ready):
    history = History()
    candidate = Worker(f"{name} candidate", [path, "lead", LOCK_URL, DATABASE_URL], history)
    follower = Worker(f"{name} follower", [path, "follow", LOCK_URL, DATABASE_URL], history)
    rival = Worker(
        f"{name} rival",
        [
            os.environ["PAWL_BIN"],
            "run",
            "--repeat",
            "-u",
            LOCK_URL,
            "-t",
            "45s",
            "--label",
            "rival",
            "--seal",
            os.environ["PAWL_TEST_POSTGRESQL"],
            name,
            "--",
            "sh",
            "-c",
            RIVAL_JOB,
            name,
        ],
        history,
    )
    tokens = []

    async def begin_term(label, token):
        tokens.append(token)
        while await follower.next_line() != (label, token):
            pass  # a waiter did not accept its handover
        print(f"{name}: the {label} leads with token {token}", flush=True)

    async def rival_leads():
        await begin_term("rival", (await rival.next_line())[1])

    async def someone_waits():
        await until(lambda: redis(primary_port(), f"ZCARD pawl:%q:{name}") != ["0"])

    async def candidate_leads():
        """Ends the rival's terms. The rival overtakes a candidate that misses its handover."""
        elected = asyncio.create_task(candidate.read())
        await someone_waits()
        while not elected.done():
            rival.process.stdin.write(b"\n")
            overtaken = asyncio.create_task(rival_leads())
            await asyncio.wait([elected, overtaken], return_when=asyncio.FIRST_COMPLETED)
            if not overtaken.cancel():
                await overtaken

        assert await candidate.write(), f"{candidate.name} was rejected while it led"
        await begin_term("candidate", await elected)
        await someone_waits()

    async with rival.running(), follower.running():
        await rival_leads()
        async with candidate.running():
            await candidate_leads()
            deposed = tokens[-1]
            await ready.wait()

            # The rival must win: the old function cannot return before the rival has written.
            await rival_leads()
            assert await candidate.next_line() == ("cancelled", deposed)
            word, _ = await candidate.next_line()
            assert word == "stale" or not await candidate.write(), f"{candidate.name} wrote late"
            await candidate_leads()

    rows = database.execute(
        "SELECT token FROM ledger WHERE language = %s ORDER BY position", [name]
    )
    ledger = [token for (token,) in rows]
    assert ledger == tokens == sorted(set(tokens)), f"{name}: terms {tokens}, but writes {ledger}"


async def main(database, programs):
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, asyncio.current_task().cancel)
    async with asyncio.timeout(TIMEOUT_SECONDS), asyncio.TaskGroup() as group:
        # Stop the replication, so that the replica receives neither the locks nor their tokens.
        port = primary_port()
        await until(lambda: any("state=online" in line for line in redis(port, "INFO replication")))
        assert redis(port, "ACL SETUSER default -psync -sync") == ["OK"]
        redis(port, "CLIENT KILL TYPE replica")

        ready = asyncio.Barrier(len(programs) + 1)
        group.create_task(fail_over(port, ready))
        for program in programs:
            group.create_task(elect(*program.split("=", 1), database, ready))


with psycopg.connect(DATABASE_URL, autocommit=True) as connection:
    connection.execute(SCHEMA)
    asyncio.run(main(connection, sys.argv[1:]))
