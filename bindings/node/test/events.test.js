import assert from 'node:assert/strict';
import { AsyncLocalStorage } from 'node:async_hooks';
import { subscribe, unsubscribe } from 'node:diagnostics_channel';
import { once } from 'node:events';
import { test } from 'node:test';
import * as pawl from 'pawl-lock';
import { lose, setReachable } from 'pawl-lock/testing';
import { Registry } from 'prom-client';
import { HOUR, isFree, memory, open, record, until } from './helpers.js';

test('the logger, onEvent and the diagnostics channel see a loss at once, and once', async (t) => {
  const url = memory();
  const { client, events, lines } = record(t, url);
  const published = [];
  const listener = (event) => published.push(event);
  subscribe('pawl', listener);
  t.after(() => unsubscribe('pawl', listener));

  await isFree(client, 'a');
  const overrun = client.request('b', async (lock) => {
    lose(open(t, url), 'b');
    await once(lock.signal, 'abort');
    assert.deepEqual(events.at(-1), {
      type: 'lost',
      name: 'b',
      token: lock.token,
      reason: 'revoked',
      message: lock.signal.reason.message,
    });
    lock.check();
  });
  await assert.rejects(overrun, { name: 'LockLostError', lockName: 'b', reason: 'revoked' });

  const expected = [/^debug pawl: lock "a": granted/, /^debug pawl: lock "a": released/];
  expected.push(/^debug pawl: lock "b": granted/, /^warn pawl: lock "b": .*lost/);
  assert.equal(lines.length, expected.length);
  lines.forEach((line, i) => assert.match(line, expected[i]));
  assert.deepEqual(published, events);
});

test('a loss is reported in the context that acquired the lock', async (t) => {
  const url = memory();
  const spans = new AsyncLocalStorage();
  const seen = [];
  const client = open(t, url, { onEvent: ({ type }) => seen.push(`${type} ${spans.getStore()}`) });
  const lock = await spans.run('span', () => client.acquire('a'));
  lose(open(t, url), 'a');
  await until(() => lock.signal.aborted);
  assert.deepEqual(seen, ['granted span', 'lost span']);
});

test('an outage and its end are logged', async (t) => {
  const { client, lines } = record(t, memory());
  setReachable(client, false);
  const waiter = client.acquire('a', { timeout: HOUR });
  await until(() => lines.some((line) => line.startsWith('warn pawl: lock "a": ')));
  setReachable(client, true);
  await waiter;
  await until(() => lines.some((line) => line.startsWith('info pawl: lock "a": ')));
});

test('the default logger prints warnings, including those about a failing onEvent', async (t) => {
  const { mock } = t.mock.method(console, 'warn', () => {});
  const onEvent = ({ type }) => (type === 'lost' ? JSON.parse('') : Promise.reject('rejected'));
  const client = open(t, memory(), { logger: undefined, onEvent });
  const lock = await client.acquire('a');
  lose(client, 'a');
  assert.ok(lock.signal.aborted);

  const text = mock.calls.map((call) => call.arguments[0]).join('\n');
  assert.match(text, /^pawl: onEvent failed: rejected\npawl: lock "a": .*\n.*failed: SyntaxError/);
});

test('prom-client exports the same samples as metrics()', async (t) => {
  const registry = new Registry();
  pawl.registerMetrics(registry);
  await isFree(open(t, memory()), 'a"b\\c} d:1');

  const samples = (text) =>
    Array.from(text.matchAll(/^(pawl.*) (\S+)$/gm), ([, key, value]) => [key, Number(value)]);
  const [text, exported] = await Promise.all([pawl.metrics(), registry.metrics()]);
  assert.deepEqual(samples(exported), samples(text));
  assert.match(exported, /^pawl_lock_held_duration_seconds_count\{class="a.*\} 1$/m);
});
