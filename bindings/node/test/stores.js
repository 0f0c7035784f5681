// The cases that every store must pass.
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { setImmediate as turn } from 'node:timers/promises';
import * as pawl from 'pawl-lock';
import { lose } from 'pawl-lock/testing';
import { WINDOWS, memory, open, run, unique } from './helpers.js';

const UNSEALED = { name: 'InvalidArgumentError', message: /unsealed token/ };

const copy = ({ name, token, backend }) => ({ name, token, backend });
const rename = ({ name, token }) => ({
  name: `tenant:${name}`,
  token,
  backend: pawl.UNKNOWN_BACKEND,
});

// Each function returns the option `seal` for a form of bindings/common/ties.
const TIE_FORMS = {
  direct: (store) => store,
  copied: (store) => ({ seal: (grant) => store.seal(copy(grant)) }),
  renamed: (store) => ({ seal: (grant) => store.seal(rename(grant)) }),
  deferred: (store) => ({ seal: (grant) => turn().then(() => store.seal(copy(grant))) }),
  overlapped: (store, other) => ({
    async seal(grant) {
      await other.request('unrelated', { seal: { seal() {} } }, () => {});
      await store.seal(copy(grant));
    },
  }),
  'second-store': (store) => [{ seal() {} }, store],
  'second-name': (store) => store,
};

// Returns [form, URL, URL] for each tie, with new services. See also common/wine.sh.
export async function listTies() {
  const ties = process.env.PAWL_TIES;
  const lines = (WINDOWS ? readFileSync(ties, 'utf8') : await run(ties, ['.'])).trim().split('\n');
  return lines.map((line) => line.split('\t'));
}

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

  await test('only the first of two grants with one token passes', 0, async (name) => {
    for (const [form, ...urls] of await listTies()) {
      const [first, second] = urls.map((url) => open(t, url));
      const [seal, shared] = [TIE_FORMS[form](store, local), `${name}:${form}`];
      const names = (own) => (form === 'second-name' ? [`${own}:${name}`, shared] : shared);
      const token = (locks) => locks.request(shared, { ifAvailable: true }, (lock) => lock.token);

      await first.request(names('a'), { seal }, () => {});
      await assert.rejects(second.acquire(names('b'), { seal }), pawl.StaleTokenError, form);
      assert.equal(await token(first), await token(second));
    }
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
