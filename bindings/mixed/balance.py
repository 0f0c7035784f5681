#!/usr/bin/python3
"""Usage: balance.py LOCK_URL POSTGRESQL_URL NAME=WORKER...

Workers contend for one lock and increment one fenced balance. Each is paused and killed between
its read and its write. No update may be lost, and the write after each pause must be rejected.

A worker receives the word "contend" and the two URLs, and repeats these steps:
1. Acquire the lock "balance" with a TTL of 1 s, and seal the database. Start again if that fails.
2. Read the amount in a transaction that starts with the lock's fence, and commit.
3. Print "read TOKEN" and wait for a line on standard input.
4. In a new fenced transaction, store the amount plus one and add a row to the ledger.
5. Print "ok TOKEN", or "stale TOKEN" if the fence refused a transaction. Release the lock.
"""

import asyncio
import contextlib
import os
import signal
import sys
from asyncio.subprocess import PIPE

import psycopg

TIMEOUT_SECONDS = 300
SCHEMA = """
    DROP TABLE IF EXISTS balance, ledger;
    CREATE TABLE balance AS SELECT 0 AS amount;
    CREATE TABLE ledger (position serial, token bigint, language text)
"""


class History:
    """The outcomes that the workers have reported."""

    def __init__(self):
        self.committed = set()
        self.rejected = set()

    async def wait_for_commit_after(self, token):
        while max(self.committed, default=0) <= token:
            await asyncio.sleep(0.02)


class Worker:
    # Only one worker is paused at a time, so that another can always overtake it.
    paused = None

    def __init__(self, name, command, history):
        self.name = name
        self.command = command
        self.history = history
        self.process = None
        self.finished = False

    @contextlib.asynccontextmanager
    async def running(self):
        """Starts the process, and kills it at the end of the block."""
        self.process = await asyncio.create_subprocess_exec(
            *self.command, stdin=PIPE, stdout=PIPE, process_group=0
        )
        try:
            yield
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.process.pid, signal.SIGKILL)
            await self.process.wait()

    async def next_line(self):
        line = await self.process.stdout.readline()
        assert line, f"the {self.name} worker exited"
        word, token = line.decode().split()
        return word, int(token)

    async def read(self):
        """Waits until the worker has read the balance, and returns its token."""
        while True:
            word, token = await self.next_line()
            if word == "read":
                return token
            assert word == "stale", f"{self.name} printed {word} before reading"

    async def write(self):
        """Lets the worker write, and returns whether it committed."""
        self.process.stdin.write(b"\n")
        word, token = await self.next_line()
        {"ok": self.history.committed, "stale": self.history.rejected}[word].add(token)
        return word == "ok"

    async def increment(self):
        await self.read()
        while not await self.write():
            await self.read()

    async def write_after_pause(self):
        token = await self.read()
        while Worker.paused:
            await self.write()
            token = await self.read()

        Worker.paused = self
        os.killpg(self.process.pid, signal.SIGSTOP)
        await self.history.wait_for_commit_after(token)
        os.killpg(self.process.pid, signal.SIGCONT)
        Worker.paused = None

        assert not await self.write(), f"{self.name} committed with the stale token {token}"

    async def run(self, workers):
        async with self.running():
            await self.increment()
            await self.write_after_pause()
            await self.increment()
            await self.read()
            self.process.stdin.write(b"\n")  # the write races with the kill

        async with self.running():
            for _ in range(10):
                await self.increment()
            self.finished = True
            print(f"{self.name}: paused, rejected, killed and restarted", flush=True)

            while not all(worker.finished for worker in workers):
                await self.increment()


async def contend(workers):
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, asyncio.current_task().cancel)
    async with asyncio.timeout(TIMEOUT_SECONDS), asyncio.TaskGroup() as group:
        for worker in workers:
            group.create_task(worker.run(workers))


def verify(database, history):
    amount, ledger = database.execute(
        "SELECT amount, ARRAY(SELECT token FROM ledger ORDER BY position) FROM balance"
    ).fetchone()
    print(f"balance {amount}, {len(ledger)} commits, {len(history.rejected)} stale writes rejected")

    assert amount == len(ledger), "an update was lost"
    assert ledger == sorted(set(ledger)), "the tokens did not rise"
    assert history.committed.issubset(ledger), "a confirmed write is missing"
    assert history.rejected.isdisjoint(ledger), "a rejected write took effect"


def main(lock_url, database_url, *programs):
    history = History()
    workers = []
    for program in programs:
        name, path = program.split("=", 1)
        workers.append(Worker(name, [path, "contend", lock_url, database_url], history))

    with psycopg.connect(database_url, autocommit=True) as database:
        database.execute(SCHEMA)
        asyncio.run(contend(workers))
        verify(database, history)


if __name__ == "__main__":
    main(*sys.argv[1:])
