import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { mkdtemp, rm } from 'node:fs/promises';
import { tmpdir } from 'node:os';
import { createInterface } from 'node:readline';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import * as pawl from 'pawl-lock';
import { lose, setReachable } from 'pawl-lock/testing';
import { HOUR, isFree, memory, open, record, unique, until } from './helpers.js';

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

    const calls = [client.lead('a', { signal }, (lock) => ((elected = true), untilAborted(lock)))];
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

test('a leader, a watcher and `pawl run --repeat` continue after a server restart', async (t) => {
  const directory = await mkdtemp(`${tmpdir()}/pawl-`);
  const url = `redis+unix://${directory}/socket`;
  const name = unique();
  function start(command, ...args) {
    const child = spawn(command, args, { cwd: directory, stdio: ['ignore', 'pipe', 'ignore'] });
    const exited = once(child, 'exit');
    const stop = (signal) => (child.kill(signal), exited);
    return { lines: createInterface(child.stdout), stop };
  }
  const startServer = () => start('redis-server', '--port', '0', '--unixsocket', 'socket');

  let server = startServer();
  let rival;
  const client = open(t, url, { ttl: 3000 });
  t.after(async () => {
    await rival?.stop();
    await server.stop('SIGKILL');
    await rm(directory, { recursive: true });
  });

  const tokens = { node: [], rival: [] };
  const controller = new AbortController();
  const leading = client.lead(name, { label: 'node', signal: controller.signal }, (lock) => {
    tokens.node.push(lock.token);
    return untilAborted(lock);
  });

  let seen;
  const watch = async () => {
    for await (const leader of client.watchLeader(name, { interval: 20 })) seen = leader;
  };
  const watching = assert.rejects(watch, pawl.ClosedError);
  await until(() => seen?.label === 'node');

  const options = ['--repeat', '-t', '3s', '--label', 'rival', '-u', url];
  const job = 'echo $PAWL_TOKEN; exec sleep 3600';
  rival = start(process.env.PAWL_BIN, 'run', ...options, name, '-c', job);
  rival.lines.on('line', (line) => tokens.rival.push(Number(line)));

  async function bothCampaign() {
    const { held, pending } = await client.query(name).catch(() => ({ held: [], pending: [] }));
    return new Set([...held, ...pending].map(({ label }) => label)).size === 2;
  }
  await until(bothCampaign);

  await server.stop('SIGKILL');
  const before = Math.max(...tokens.node, ...tokens.rival);
  server = startServer();
  await until(() => seen?.token > before);
  await until(bothCampaign);

  controller.abort(new RangeError());
  await assert.rejects(leading, RangeError);
  await until(() => seen?.label === 'rival' && seen.token > before);
  await until(() => tokens.rival.at(-1) > Math.max(before, ...tokens.node));

  await client.close();
  await watching;
});
