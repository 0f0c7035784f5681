import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Client, fencedTransaction, type Lock } from 'pawl';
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
async function inference(client: Client, pool: Pool, held: Lock) {
  (await client.request('a', async (lock) => lock.token)) satisfies number;
  await fencedTransaction(pool, 'a', held, (db) => db satisfies PoolClient);
  // @ts-expect-error: the lock may be null
  await client.request('a', { ifAvailable: true }, (lock) => lock.token);
  // @ts-expect-error: once needs an exclusive lock
  await client.once('a', { period: 1000, slots: 2 }, () => {});
}
