import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import * as pawl from 'pawl-lock';
import { lose, setReachable } from 'pawl-lock/testing';
import { HOUR, isFree, memory, open, record, until } from './helpers.js';

const untilAborted = ({ signal }) => sleep(HOUR, null, { signal });

test('lead waits for a cancelled callback, and campaigns through an outage', async (t) => {
  const { client, events } = record(t, memory());
  const steps = [];
  const result = await client.lead('a', { timeout: 50 }, async (lock) => {
    steps.push('elected');
    if (steps.length > 1) return 7;

    lose(client, 'a');
    setReachable(client, false);
    const failed = () => events.some(({ message }) => message.includes('after UnreachableError'));
    until(failed).then(() => setReachable(client, true));
    await sleep(200);
    steps.push(lock.signal.reason.reason);
    throw new RangeError('too late');
  });

  assert.deepEqual([result, steps], [7, ['elected', 'revoked', 'elected']]);
  assert.ok(events.some(({ message }) => message.includes('too late')));
});

test('lead ends with an error of the leading callback, or a permanent one', async (t) => {
  const client = open(t, memory());
  const fail = () => Promise.reject(new pawl.UnreachableError('another service'));
  await assert.rejects(client.lead('a', fail), { message: 'another service' });
  await assert.rejects(client.lead('', assert.fail), pawl.InvalidArgumentError);
  assert.equal(await client.leader('a'), null);
});

test('lead continues after an error of the password callback', async (t) => {
  let calls = 0;
  const password = () => (calls++ === 0 ? Promise.reject(new Error('no vault')) : 'secret');
  assert.equal(await open(t, memory(), { password }).lead('a', () => 7), 7);
});

test('a signal or close ends the leader, the candidates and the watchers', async (t) => {
  for (const expected of [RangeError, pawl.ClosedError]) {
    const url = memory();
    const client = open(t, url);
    const controller = new AbortController();
    const { signal } = controller;
    let elected = false;

    const lead = (lock) => {
      elected = true;
      return untilAborted(lock);
    };
    const calls = [client.lead('a', { signal }, lead)];
    await until(() => elected);
    const watcher = client.watchLeader('a', { signal, interval: HOUR });
    await watcher.next();
    calls.push(watcher.next(), client.lead('a', { signal }, assert.fail));
    calls.push(client.lead('a', { signal, timeout: 0 }, assert.fail));

    if (expected === RangeError) controller.abort(new RangeError());
    else client.close();
    await Promise.all(calls.map((call) => assert.rejects(call, expected)));
    await until(() => isFree(open(t, url), 'a'));
  }
});
