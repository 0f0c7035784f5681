// Requests that wait in the calling thread. A mock clock decides whether the server seems fast.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { test } from 'node:test';
import * as pawl from 'pawl-lock';
import { isFree, open, unique, urls } from './helpers.js';
import native from './node_modules/pawl-lock/lib/native.js';

async function openWithReplyTime(t, url, ms) {
  const client = open(t, url);
  let now = 0;
  t.mock.method(performance, 'now', () => (now += ms));
  for (let i = 0; i < 3; i++) await isFree(client, unique());
  return client;
}

const cases = {
  'only the first request of a burst may block': [urls.redis, 0.2, [1, 0]],
  'requests to a slow server never block': [urls.redis, 0.6, [0, 0]],
  'requests for file locks never block': [urls.file, 0.2, [0, 0]],
};
for (const [title, [url, ms, expected]] of Object.entries(cases)) {
  test(title, async (t) => {
    const client = await openWithReplyTime(t, url, ms);
    const { mock } = t.mock.method(native, 'acquire');
    await Promise.all([client.acquire(unique()), client.acquire(unique())]);

    const budgets = mock.calls.map((call) => call.arguments.at(-1));
    assert.deepEqual(budgets, expected);
  });
}

for (const backend of ['redis', 'redlock', 'postgresql', 'etcd']) {
  test(`${backend}: a request that may block can wait, abort and lose its lock`, async (t) => {
    const client = await openWithReplyTime(t, urls[backend], 0.2);
    const name = unique();
    const controller = new AbortController();
    const aborted = client.acquire(name, { signal: controller.signal });
    controller.abort();
    await assert.rejects(aborted, { name: 'AbortError' });

    const first = await client.acquire(name);
    assert.equal(await isFree(client, name), false);
    const [second] = await Promise.all([client.acquire(name), first.release()]);
    assert.ok(second.token > first.token);

    const overrun = client.request(unique(), { maxHold: 50 }, (lock) => once(lock.signal, 'abort'));
    await assert.rejects(overrun, pawl.LockLostError);

    await client.close();
    await assert.rejects(second.release(), pawl.LockLostError);
  });
}

test('the event loop runs during each lock cycle', async (t) => {
  const client = await openWithReplyTime(t, urls.redis, 0.2);
  for (let i = 0; i < 50; i++) {
    let turned = false;
    setImmediate(() => (turned = true));
    await isFree(client, unique());
    assert.ok(turned);
  }
});
