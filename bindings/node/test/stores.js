// The cases that every store must pass.
import assert from 'node:assert/strict';
import * as pawl from 'pawl-lock';
import { lose } from 'pawl-lock/testing';
import { isFree, memory, open, unique } from './helpers.js';

const UNSEALED = { name: 'InvalidArgumentError', message: /unsealed token/ };

// write(lock) adds 1 to a number behind the fence of `store`, and count() returns that number.
export async function testStore(t, store, write, count, { writesWithSets = true } = {}) {
  const client = open(t);
  const local = open(t, memory());

  const test = (title, writes, steps) =>
    t.test(title, async () => {
      const before = await count();
      await steps(unique());
      assert.equal(await count(), before + writes);
    });

  await test('a forgotten seal is refused, with or without a fence', 1, async (name) => {
    await assert.rejects(client.request(name, write), UNSEALED);
    await client.request(name, { seal: store }, write);
    await assert.rejects(client.request(name, write), UNSEALED);
  });

  await test('a holder is refused as soon as the next one has the lock', 1, async (name) => {
    const older = await local.acquire(name, { seal: store });
    lose(local, name);
    const newer = await local.acquire(name, { seal: store });
    await assert.rejects(write(older), pawl.StaleTokenError);
    await write(newer);
  });

  await test("a local lock is refused after a server's", 0, async (name) => {
    await client.acquire(name, { seal: store });
    await assert.rejects(local.request(name, { seal: store }, write), pawl.WrongLockError);
  });

  await test("a tie is refused, also through an application's store", 0, async (name) => {
    const copying = { seal: (grant) => store.seal({ ...grant }) };
    const rebuilding = { seal: ({ token, backend }) => store.seal({ name, token, backend }) };
    const rival = rebuilding; // gets there first with the same token
    for (const own of [store, copying, rebuilding]) {
      await assert.rejects(
        client.request(name, { seal: [rival, own] }, write),
        pawl.StaleTokenError,
      );
      assert.ok(await isFree(client, name));
    }

    const renaming = {
      seal: ({ token, backend }) => store.seal({ name: `tenant:${name}`, token, backend }),
    };
    await client.request(name, { seal: renaming }, () => {});
    await assert.rejects(
      client.acquire(name, { seal: [renaming, renaming] }),
      pawl.StaleTokenError,
    );
  });

  await test('a manual seal can be repeated', 3, async (name) => {
    async function serve(token) {
      const grant = { name, token, backend: pawl.UNKNOWN_BACKEND };
      await store.seal(grant);
      await write(grant);
    }
    for (const token of ['33', 34, 34n]) await serve(token);
    await assert.rejects(serve(33), pawl.StaleTokenError);
    await client.request(name, { seal: store }, (lock) => store.seal(lock));
  });

  await test('a shared lock is refused', 0, async (name) => {
    const lock = await client.acquire(name, { mode: 'shared' });
    for (const grant of [lock, lock.grants[0]]) {
      await assert.rejects(async () => store.seal(grant), /a shared lock cannot/);
      await assert.rejects(write(grant), /a shared lock cannot/);
    }
  });

  if (!writesWithSets) return;

  await test('a set seals and checks each name', 2, async () => {
    for (const index of [0, 1]) {
      const set = await client.acquire([unique(), unique()].sort(), { seal: store });
      await write(set);
      const grant = set.grants[index];
      await store.seal({ ...grant, token: grant.token + 1 });
      await assert.rejects(write(set), pawl.StaleTokenError);
    }
  });
}
