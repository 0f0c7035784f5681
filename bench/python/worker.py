"""The benchmark worker for Python libraries. ../README.md describes its commands."""

import asyncio
import itertools
import json
import random
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import pawl
import redis
import redis.asyncio

TTL_SECONDS = 15
POOL_SIZE = 256


class RedisPy:
    def __init__(self, url):
        self.redis = redis.Redis.from_url(url, max_connections=POOL_SIZE)
        self.close = self.redis.close

    def acquire(self, name):
        lock = self.redis.lock(name, timeout=TTL_SECONDS, thread_local=False)
        lock.acquire()
        return lock


class RedisPyAsyncio:
    def __init__(self, url):
        self.redis = redis.asyncio.Redis.from_url(url, max_connections=POOL_SIZE)
        self.close = self.redis.aclose

    async def acquire(self, name):
        lock = self.redis.lock(name, timeout=TTL_SECONDS, thread_local=False)
        await lock.acquire()
        return lock


# An adapter has close() and acquire(name), which returns an object with release().
BLOCKING = {"redis-py": RedisPy, "pawl-python": pawl.Client}
ASYNCIO = {"redis-py-asyncio": RedisPyAsyncio, "pawl-asyncio": pawl.AsyncClient}

clients = []
held = []
serial = itertools.count()


def lock_names(command, caller, amount):
    """Yields the names that a caller acquires."""
    if command == "hold":
        yield from (f"held:{next(serial)}" for _ in range(int(amount)))
        return

    name = "contended" if command == "contend" else f"caller:{caller}"
    deadline = time.perf_counter() + float(amount)
    while time.perf_counter() < deadline:
        yield name


def pause_seconds():
    return random.uniform(0.5, 1.5) * len(clients) / 1000


def run_thread(command, caller, amount, waits):
    client = clients[caller % len(clients)]
    for name in lock_names(command, caller, amount):
        began = time.perf_counter()
        lock = client.acquire(name)
        waits.append((time.perf_counter() - began) * 1000)

        if command == "hold":
            held.append(lock)
        elif command == "cycle":
            lock.release()
        else:
            time.sleep(0.001)
            lock.release()
            time.sleep(pause_seconds())


async def run_task(command, caller, amount, waits):
    client = clients[caller % len(clients)]
    for name in lock_names(command, caller, amount):
        began = time.perf_counter()
        lock = await client.acquire(name)
        waits.append((time.perf_counter() - began) * 1000)

        if command == "hold":
            held.append(lock)
        elif command == "cycle":
            await lock.release()
        else:
            await asyncio.sleep(0.001)
            await lock.release()
            await asyncio.sleep(pause_seconds())


async def execute(library, command, count, argument):
    waits = []
    if command == "open":
        for client in clients:
            closing = client.close()
            if library in ASYNCIO:
                await closing
        clients[:] = [(BLOCKING | ASYNCIO)[library](argument) for _ in range(count)]
    elif library in ASYNCIO:
        await asyncio.gather(*(run_task(command, i, argument, waits) for i in range(count)))
    else:
        with ThreadPoolExecutor(count) as pool:
            list(pool.map(lambda i: run_thread(command, i, argument, waits), range(count)))
    return waits


async def main(library):
    for line in sys.stdin:
        command, count, argument = line.split()
        waits = await execute(library, command, int(count), argument)
        print("done", flush=True)
        print(json.dumps(waits), flush=True)


asyncio.run(main(sys.argv[1]))
