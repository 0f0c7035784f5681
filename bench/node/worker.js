// The benchmark worker for Node libraries. ../README.md describes its commands.
import { createInterface } from 'node:readline';
import { setTimeout as sleep } from 'node:timers/promises';
import Redis from 'ioredis';
import { Client } from 'pawl-lock';
import { Mutex, Semaphore } from 'redis-semaphore';
import Redlock from 'redlock';

const TTL_MS = 15000;
const SLOT_HOLD_MS = 50;

// An adapter has close() and acquire(name), which resolves to an object with release().
// The optional acquireSlot(name, slots) does the same for a semaphore.
const adapters = {
  'pawl-node': (url) => new Client(url, { ttl: TTL_MS }),

  redlock(url) {
    const redis = new Redis(url);
    const redlock = new Redlock([redis], { retryCount: -1 });
    return { acquire: (name) => redlock.acquire([name], TTL_MS), close: () => redis.quit() };
  },

  'redis-semaphore'(url) {
    const redis = new Redis(url);
    async function acquire(name) {
      const mutex = new Mutex(redis, name, { lockTimeout: TTL_MS, acquireTimeout: 60000 });
      await mutex.acquire();
      return mutex;
    }
    async function acquireSlot(name, slots) {
      const options = { lockTimeout: TTL_MS, acquireTimeout: 60000 };
      const semaphore = new Semaphore(redis, name, slots, options);
      await semaphore.acquire();
      return semaphore;
    }
    return { acquire, acquireSlot, close: () => redis.quit() };
  },
};

let clients = [];
let serial = 0;
const held = [];

async function useSlots(client, slots, seconds, waits) {
  const deadline = performance.now() + seconds * 1000;
  for (let began; (began = performance.now()) < deadline; ) {
    const slot = await client.acquireSlot(`slots:${slots}`, slots);
    waits.push(performance.now() - began);
    if (performance.now() < deadline) await sleep(SLOT_HOLD_MS);
    await slot.release();
  }
}

async function runCaller(command, caller, amount, waits) {
  async function acquire(name) {
    const began = performance.now();
    const lock = await clients[caller % clients.length].acquire(name);
    waits.push(performance.now() - began);
    return lock;
  }

  if (command === 'hold') {
    for (let i = 0; i < amount; i++) held.push(await acquire(`held:${serial++}`));
    return;
  }

  const contend = command === 'contend';
  const name = contend ? 'contended' : `caller:${caller}`;
  const deadline = performance.now() + amount * 1000;
  while (performance.now() < deadline) {
    const lock = await acquire(name);
    if (contend) await sleep(1);
    await lock.release();
    if (contend) await sleep((0.5 + Math.random()) * clients.length);
  }
}

for await (const line of createInterface({ input: process.stdin })) {
  const [command, count, argument] = line.split(' ');
  const indexes = [...Array(Number(count)).keys()];
  const waits = [];

  if (command === 'open') {
    await Promise.all(clients.map((client) => client.close()));
    clients = indexes.map(() => adapters[process.argv[2]](argument));
  } else if (command === 'slots') {
    const use = (i) => useSlots(clients[i % clients.length], count / 2, Number(argument), waits);
    await Promise.all(indexes.map(use));
  } else {
    await Promise.all(indexes.map((i) => runCaller(command, i, Number(argument), waits)));
  }

  console.log('done');
  if (command === 'hold') globalThis.gc();
  console.log(JSON.stringify(waits));
}
