// The lock option `seal` on each form of locking. stores.js tests the stores.
import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setImmediate as turn } from 'node:timers/promises';
import * as pawl from 'pawl-lock';
import { lose } from 'pawl-lock/testing';
import {
  HOUR,
  commandFor,
  isFree,
  memory,
  needsPosix,
  open,
  record,
  run,
  until,
  urls,
} from './helpers.js';

const period = 24 * HOUR;
const failing = (error) => ({ seal: () => Promise.reject(error) });
const request = (extra) => (client, options, work) =>
  client.request('a', { ...options, ...extra }, work);

const forms = {
  request: request({}),
  ifAvailable: request({ ifAvailable: true }),
  slots: request({ slots: 2 }),
  fixed: request({ fixed: true, ttl: HOUR }),
  steal: request({ steal: true }),
  acquire: (client, options, work) => client.acquire('a', options).then(work),
  once: (client, options, work) => client.once('a', { ...options, period }, work),
  lead: (client, options, work) => client.lead('a', options, work),
  async ticket(client, options, work) {
    const ticket = await client.request('a', (lock) => lock.detach(HOUR));
    return client.request('a', { ...options, ticket }, work);
  },
};

for (const [form, withLock] of Object.entries(forms)) {
  test(`${form} releases the lock after a failed seal, and works only after a finished one`, async (t) => {
    const client = open(t, memory());
    async function assertFails(options, expected) {
      await assert.rejects(withLock(client, options, assert.fail), expected);
      assert.deepEqual((await client.query()).held, []);
    }

    await assertFails({ seal: failing(new pawl.DeniedError()) }, pawl.DeniedError);

    const controller = new AbortController();
    const hanging = { seal: () => new Promise(() => controller.abort(new RangeError())) };
    await assertFails({ seal: hanging, signal: controller.signal }, RangeError);

    for (const seal of [() => false, async () => 0, function* () {}, async function* () {}]) {
      await assertFails({ seal: { seal } }, /must throw a StaleTokenError/);
    }

    if (form !== 'lead') {
      await assertFails({ seal: { seal: ({ name }) => lose(client, name) } }, pawl.LockLostError);
      await assertFails({ seal: failing(new pawl.TimeoutError()) }, pawl.TimeoutError);
    }

    const steps = [];
    const store = {
      seal: ({ name, token }) => turn().then(() => steps.push(`seal ${name} ${token}`)),
    };
    await withLock(client, { seal: store }, ({ name, token }) =>
      steps.push(`work ${name} ${token}`),
    );
    assert.deepEqual(steps, [steps[1].replace('work', 'seal'), steps[0].replace('seal', 'work')]);
  });
}

test('stores are sealed in the given order, and names in sorted order', async (t) => {
  const steps = [];
  const seal = [2, 1].map((store) => ({ seal: ({ name }) => steps.push(store + name) }));
  await open(t, memory()).acquire(['b', 'a'], { seal });
  assert.deepEqual(steps, ['2a', '2b', '1a', '1b']);
});

test('a finished period and a busy lock seal nothing', async (t) => {
  const client = open(t, memory());
  const seal = failing(new Error('sealed'));
  await client.once('a', { period }, () => {});
  assert.deepEqual(await client.once('a', { period, seal }, assert.fail), { ran: false });

  await client.acquire('a');
  assert.equal(await isFree(client, 'a', { seal }), false);
});

test('a shared lock and a wrong store are refused before the wait', async (t) => {
  const client = open(t, memory());
  await client.acquire('a');
  const shared = { mode: 'shared', seal: pawl.directoryStore('.'), timeout: 0 };
  await assert.rejects(client.acquire('a', shared), /a shared lock cannot/);
  for (const seal of [null, true, '.', () => {}, [undefined]]) {
    await assert.rejects(client.acquire('a', { seal, timeout: 0 }), /seal must be a store/);
  }
});

test('lead campaigns again after a seal that can heal', async (t) => {
  const { client, events } = record(t, memory());
  const faults = [
    () => Promise.reject(new Error('connection refused')),
    () => Promise.reject(new TypeError('fetch failed', { cause: new Error() })),
    () => Promise.reject(new pawl.StaleTokenError('a tie')),
    () => {
      lose(client, 'a');
      throw new pawl.StaleTokenError('overtaken');
    },
  ];
  const store = { seal: () => faults.shift()?.() };
  assert.equal(await client.lead('a', { seal: store }, () => faults.length), 0);
  assert.equal(events.filter(({ message }) => message.includes('campaigning again')).length, 4);
});

test('lead ends after a seal that cannot heal', async (t) => {
  for (const Class of [
    TypeError,
    ReferenceError,
    pawl.InvalidArgumentError,
    pawl.StaleTokenError,
  ]) {
    const options = { seal: failing(new Class()), signal: AbortSignal.timeout(60_000) };
    await assert.rejects(open(t, memory()).lead('a', options, assert.fail), Class);
  }
});

test('lead ends after three stale seals of a held lock', async (t) => {
  // `s` is a stale seal, `l` a stale seal after a loss, and `t` a term.
  for (const [...steps] of ['sss', 'slss', 'stsss']) {
    const { client } = record(t, memory());
    function seal() {
      const step = steps.shift();
      if (!step) throw new TypeError('lead has campaigned again');
      if (step === 'l') lose(client, 'a');
      if (step !== 't') throw new pawl.StaleTokenError();
    }
    await assert.rejects(
      client.lead('a', { seal: { seal } }, () => lose(client, 'a')),
      pawl.StaleTokenError,
    );
    assert.deepEqual(steps, []);
  }
});

test('a seal that keeps waiting logs a warning', async (t) => {
  const { client, lines } = record(t, memory());
  const warnings = () => lines.filter((line) => line.startsWith('warn'));
  await client.acquire('fast', { seal: { seal() {} } });
  await client.acquire('slow', { seal: { seal: () => until(() => warnings().length > 0) } });
  assert.match(warnings()[0], /slow.*before you begin a transaction/);
});

test('grantFromEnv returns the grants of pawl run', needsPosix('pawl run'), async () => {
  assert.throws(() => pawl.grantFromEnv(), /PAWL_NAME is not set.*pawl run/);

  const program = `
    const assert = require('node:assert');
    const pawl = require('pawl-lock');
    assert.throws(() => pawl.grantFromEnv('c'), pawl.InvalidArgumentError);
    assert.equal(pawl.grantFromEnv('b').token, process.env.PAWL_TOKEN_2);
    const grant = pawl.grantFromEnv();
    pawl.fencedReplace(grant, Buffer.from('1'), 'job').then(() => console.log(grant.name, grant.backend));`;
  const options = ['-u', urls.redis, '--seal', '.', '--also', 'b'];
  const command = commandFor(program);
  assert.equal(
    await run(process.env.PAWL_BIN, ['run', ...options, 'job', '--', ...command]),
    'job redis\n',
  );
});

test('a set seals a repeated name once', needsPosix('path locks'), async (t) => {
  const seal = t.mock.fn();
  const names = ['./locks/same', './locks/same', './locks/./same'];
  await open(t, 'file:').request(names, { seal: { seal } }, () => {});
  assert.equal(seal.mock.callCount(), 1);
});
