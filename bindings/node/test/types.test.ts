import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Client, fencedReplace, fencedEval, sqlStore, type Lock, type PawlError } from 'pawl-lock';
import type { Pool, PoolClient } from 'pg';

test('await using releases the lock at the end of its scope', async () => {
  await using client = new Client('mem:');
  {
    await using lock = await client.acquire('a');
    await using busy = await client.acquire(lock.name, { ifAvailable: true });
    assert.equal(busy, null);
  }
  assert.ok(await client.acquire('a', { ifAvailable: true }));
});

// Only the compiler checks this function.
async function inference(client: Client, db: Pool, tx: PoolClient, held: Lock, e: PawlError) {
  await client.acquire('a', { signal: undefined, timeout: undefined });
  // @ts-expect-error: there is no such code
  e.code === 'PAWL_ELOSS';
  (await client.request('a', async (lock) => lock.token)) satisfies number;
  const untyped = sqlStore('postgresql', (s, tx = db) => tx.query(s));
  untyped.fence(held, tx) satisfies Promise<void>;
  const typed = sqlStore('postgresql', (s, tx: Pool | PoolClient = db) => tx.query(s));
  typed.install() satisfies Promise<void>;
  typed.fence(held, tx) satisfies Promise<void>;
  const local = sqlStore('sqlite', () => ({ changes: 1 }));
  local.install() satisfies void;
  local.seal(held) satisfies void;
  local.fence({ name: 'a', token: '7', backend: 'redis' }) satisfies void;
  sqlStore('sqlite', async () => ({ rows: [] })).fence(held) satisfies Promise<void>;
  (await fencedEval(held, '', [], [], async () => 7)) satisfies number;
  await client.lead('a', { seal: [typed, local, { seal() {} }] }, () => {});
  await fencedReplace(held, process.stdin, 'file');
  // @ts-expect-error: a string could be a path
  await fencedReplace(held, 'draft', 'file');
  // @ts-expect-error: the service is required
  local.fence({ name: 'a', token: 7 });
  // @ts-expect-error: the result of the query is not returned
  sqlStore('postgresql', (s) => void db.query(s));
  // @ts-expect-error: this is not a transaction
  typed.fence(held, 'postgresql');
  // @ts-expect-error: the lock may be null
  await client.request('a', { ifAvailable: true }, (lock) => lock.token);
  // @ts-expect-error: once needs an exclusive lock
  await client.once('a', { period: 1000, slots: 2 }, () => {});
}
