import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  Client,
  fence,
  fencedReplace,
  fencedEval,
  sqlStore,
  type Lock,
  type PawlError,
} from 'pawl-lock';
import type { PoolClient } from 'pg';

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
async function inference(client: Client, tx: PoolClient, held: Lock, e: PawlError) {
  await client.acquire('a', { signal: undefined, timeout: undefined });
  // @ts-expect-error: there is no such code
  e.code === 'PAWL_ELOSS';
  (await client.request('a', async (lock) => lock.token)) satisfies number;
  fence(held, 'postgresql', (s) => tx.query(s)) satisfies Promise<void>;
  fence({ name: 'a', token: '7', backend: 'redis' }, 'sqlite', () => ({
    changes: 1,
  })) satisfies void;
  fence(held, 'sqlite', async () => ({ rows: [] })) satisfies Promise<void>;
  (await fencedEval(held, '', [], [], async () => 7)) satisfies number;
  sqlStore('sqlite', () => ({ changes: 1 })).seal(held) satisfies void;
  await client.lead(
    'a',
    { seal: [sqlStore('postgresql', (s) => tx.query(s)), { seal() {} }] },
    () => {},
  );
  await fencedReplace(held, process.stdin, 'file');
  // @ts-expect-error: a string could be a path
  await fencedReplace(held, 'draft', 'file');
  // @ts-expect-error: the service is required
  fence({ name: 'a', token: 7 }, 'sqlite', () => 1);
  // @ts-expect-error: the result of the query is not returned
  fence(held, 'postgresql', (s) => void tx.query(s));
  // @ts-expect-error: the lock may be null
  await client.request('a', { ifAvailable: true }, (lock) => lock.token);
  // @ts-expect-error: once needs an exclusive lock
  await client.once('a', { period: 1000, slots: 2 }, () => {});
}
