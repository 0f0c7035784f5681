import assert from 'node:assert/strict';
import { getEventListeners, once } from 'node:events';
import { stat } from 'node:fs/promises';
import { connect, createServer } from 'node:net';
import { pipeline } from 'node:stream';
import { test } from 'node:test';
import { setImmediate as nextTurn, setTimeout as sleep } from 'node:timers/promises';
import { Redis } from 'ioredis';
import * as pawl from 'pawl-lock';
import { setReachable } from 'pawl-lock/testing';
import {
  HOUR,
  WINDOWS,
  isFree,
  memory,
  open,
  record,
  run,
  unique,
  until,
  urls,
} from './helpers.js';

const block = (ms) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);

for (const [backend, url] of Object.entries(urls)) {
  test(`${backend}: holders take turns with rising tokens`, async (t) => {
    const client = open(t, url);
    const name = unique();
    let last = 0;
    async function hold(lock) {
      assert.ok(lock.token > last);
      last = lock.token;
      await lock.verify();
      assert.equal(last, lock.token);
    }

    await client.connect();
    await Promise.all(Array.from({ length: 5 }, () => client.request(name, hold)));
  });

  test(`${backend}: query shows the holder, and a waiter until it is aborted`, async (t) => {
    const client = open(t, url, { label: 'web' });
    const { name } = await client.acquire(unique());
    const controller = new AbortController();
    const waiter = open(t, url).acquire(name, { signal: controller.signal });
    await until(async () => (await client.query(name)).pending.length === 1);

    controller.abort(new RangeError());
    await assert.rejects(waiter, RangeError);
    await until(async () => (await client.query(name)).pending.length === 0);
    assert.equal((await client.query(name)).held[0].label, 'web');
    assert.equal(await isFree(client, name), false);
  });

  test(`${backend}: close loses held locks and fails pending and later calls`, async (t) => {
    const client = open(t, url);
    const lock = await client.acquire(unique());
    const waiter = assert.rejects(client.acquire(lock.name), pawl.ClosedError);
    const inFlight = Promise.allSettled([lock.verify(), client.query(), client.connect()]);
    await Promise.all([client.close(), client.close(), waiter, inFlight]);

    assert.ok(lock.signal.reason instanceof pawl.LockLostError);
    await assert.rejects(lock.release(), pawl.LockLostError);
    await assert.rejects(client.acquire('a'), pawl.ClosedError);
    await assert.rejects(client.query(), pawl.ClosedError);
    await assert.rejects(client.connect(), pawl.ClosedError);
  });
}

for (const backend of ['mem', 'file', 'redis', 'postgresql', 'etcd']) {
  test(`${backend}: once repeats a failed job but not a completed one`, async (t) => {
    const client = open(t, urls[backend]);
    const name = unique();
    const hourly = (job) => client.once(name, { period: HOUR }, job);
    await assert.rejects(
      hourly(() => Promise.reject(new RangeError())),
      RangeError,
    );

    const { value: first } = await hourly((lock, period) => period);
    assert.equal(first.end - first.start, HOUR);
    await hourly((lock, period) => assert.notEqual(period.id, first.id));

    const shifted = await client.once(unique(), { period: HOUR, offset: 7000 }, (_, p) => p.start);
    assert.equal(shifted.value.getSeconds(), 7);
    await client.acquire(name);
    await assert.rejects(client.once(name, { period: 1000 }, assert.fail), pawl.TimeoutError);
  });
}

test('a finished period is no error for once, but an overtaken one is', async (t) => {
  // The calls count as 31 s later, now, and tomorrow. That does not hold around midnight.
  const clock = () => new Date().toTimeString();
  await until(() => clock() > '00:00:02' && clock() < '23:59:15');

  const client = open(t);
  const name = unique();
  const period = 24 * HOUR;
  await client.once(name, { period, offset: -31_000 }, () => {});
  assert.deepEqual(await client.once(name, { period }, assert.fail), { ran: false });

  await client.once(name, { period, offset: 1000 - period }, () => {});
  await assert.rejects(client.once(name, { period }, assert.fail), pawl.SkippedError);
});

test('slots and sets', async (t) => {
  const client = open(t);
  const name = unique();
  const slot = () => client.acquire(name, { slots: 2 });
  const slots = [await slot(), await slot()].map((lock) => `${lock.slot} ${lock.name}`);
  assert.deepEqual(slots.sort(), [`1 ${name}`, `2 ${name}#2`]);
  assert.equal(await isFree(client, name, { slots: 2 }), false);

  const names = Array.from({ length: 256 }, unique);
  const { grants } = await client.acquire([...names, ...names]);
  assert.equal(grants.length, names.length);
  for (const [index, member] of names.entries()) {
    assert.equal(grants[index].name, member);
    assert.ok(grants[index].token > 0);
    assert.equal(await isFree(client, member), false);
  }
});

test('shared holders exclude only exclusive ones', async (t) => {
  const client = open(t);
  const { name } = await client.acquire(unique(), { mode: 'shared' });
  assert.equal(await isFree(client, name, { mode: 'shared' }), true);
  assert.equal(await isFree(client, name), false);
});

test('request releases the lock before it returns a result or an error', async (t) => {
  const client = open(t);
  const name = unique();
  assert.equal(await client.request(name, async () => 7), 7);
  await assert.rejects(
    client.request(name, () => JSON.parse('')),
    SyntaxError,
  );
  assert.ok(await isFree(open(t), name));
  assert.match(pawl.metrics(), /^pawl_.*"test"/m);
});

test('a generator is refused, because it would run after the release', async (t) => {
  const client = open(t);
  async function* job() {}
  await assert.rejects(client.once(unique(), { period: HOUR }, job), TypeError);
  await assert.rejects(client.request(unique(), job), TypeError);
});

// Returns the URL of a proxy for Redis. After pause(), its replies wait until resume().
async function startProxy() {
  const { hostname, port } = new URL(urls.redis);
  const sockets = [];
  let paused = false;
  const proxy = createServer((socket) => {
    sockets.push(socket);
    if (paused) socket.cork();
    pipeline(socket, connect(port, hostname), socket, () => {});
  });
  await once(proxy.listen(0, '127.0.0.1').unref(), 'listening');

  return {
    url: `redis://127.0.0.1:${proxy.address().port}`,
    sockets,
    pause: () => {
      paused = true;
      sockets.forEach((socket) => socket.cork());
    },
    resume: () => {
      paused = false;
      sockets.forEach((socket) => socket.uncork());
    },
  };
}

test('concurrent calls of verify receive their own results', async (t) => {
  const proxy = await startProxy();
  const client = open(t, proxy.url, { ttl: HOUR });
  const lock = await client.acquire(unique());

  proxy.pause();
  const results = Promise.allSettled([lock.verify({ timeout: HOUR }), lock.verify({ timeout: 1 })]);
  await sleep(300);
  proxy.resume();
  assert.equal((await results)[0].status, 'fulfilled');
});

test('failures have their own classes', async (t) => {
  const client = open(t, urls.mem, { maxPending: 1 });
  const { name } = await client.acquire(unique());
  await assert.rejects(client.acquire(name, { timeout: 0 }), (error) => {
    assert.ok(error instanceof pawl.BusyError && error.holder);
    assert.equal(error.lockName, name);
    assert.ok(error.stack.startsWith(`BusyError: lock "${name}": busy`), error.stack);
    return (error.name = 'Renamed') === error.name;
  });
  for (const expected of [pawl.TimeoutError, pawl.BusyError]) {
    await assert.rejects(client.acquire(name, { timeout: 0.5 }), expected);
  }
  const advice = WINDOWS ? /use a plain name/ : /write \.\/data\.lock/;
  await assert.rejects(open(t, 'file:').acquire('data.lock'), advice);
  await assert.rejects(open(t, urls.file).breakLock(name), pawl.UnsupportedError);
  client.acquire(name).catch(() => {});
  await assert.rejects(client.acquire(name), pawl.OverloadedError);

  const unreachable = open(t, 'redis://127.0.0.1:1');
  await assert.rejects(unreachable.connect({ timeout: 50 }), pawl.UnreachableError);
  await assert.rejects(open(t, urls.redis.replace('//', '//a:b@')).connect(), pawl.DeniedError);
  assert.throws(() => new pawl.Client(urls.redis, { forCorrectness: true }), pawl.UnsafeError);
});

test('invalid names and options are refused', async (t) => {
  const client = open(t);
  const tooMany = Array.from({ length: 257 }, unique);
  for (const name of ['', 'a'.repeat(513), [], tooMany]) {
    await assert.rejects(client.acquire(name), pawl.InvalidArgumentError);
  }
  await assert.rejects(client.acquire('a', { ttl: Infinity }), pawl.InvalidArgumentError);

  for (const name of ['a\0b', '\ud800', 7, null, ['a', '\udc00']]) {
    await assert.rejects(client.acquire(name), TypeError);
  }
  const invalid = { maxHold: 0, timeout: NaN, slots: 2 ** 32, mode: 'x', signal: 1, wait: 1 };
  for (const [key, value] of Object.entries(invalid)) {
    await assert.rejects(client.acquire('a', { [key]: value }), TypeError);
  }
  await assert.rejects(client.acquire('a', { steal: true, mode: 'shared' }), TypeError);
  await assert.rejects(client.request('a'), TypeError);
  assert.throws(() => new pawl.Client(), TypeError);
});

for (const backend of ['mem', 'redis', 'postgresql', 'etcd']) {
  test(`${backend}: steal and breakLock revoke a lock`, async (t) => {
    const client = open(t, urls[backend], { ttl: HOUR });
    const old = await client.acquire(unique());
    const thief = await client.acquire(old.name, { steal: true });
    assert.ok(thief.token > old.token);
    await until(() => old.signal.aborted);

    const broken = await client.breakLock(old.name);
    assert.match(broken.holder, new RegExp(`pid ${process.pid}`));
    await assert.rejects(thief.release(), pawl.LockLostError);
    assert.equal(await client.breakLock(unique()), null);
  });
}

test('work that a callback starts waits for its turn', async (t) => {
  const client = open(t, urls.mem);
  const name = unique();
  let listening;
  await client.request(name, async () => {
    listening = (async () => await client.request(name, () => 1))();
    await until(async () => (await client.query(name)).pending.length === 1);
  });
  assert.equal(await listening, 1);
});

test('finished work succeeds without a confirmed release or record', async (t) => {
  const { client, lines } = record(t, memory());
  const work = () => {
    setReachable(client, false);
    return 'done';
  };
  const forms = [
    () => client.request('a', work),
    () => client.lead('b', work),
    async () => (await client.once('c', { period: 24 * HOUR }, work)).value,
    async () => {
      const lock = await client.acquire('d');
      return Promise.resolve(work()).finally(() => lock.release());
    },
  ];
  for (const form of forms) {
    assert.equal(await form(), 'done');
    setReachable(client, true);
  }

  const count = (text) => lines.filter((line) => line.includes(text)).length;
  assert.equal(count('cannot confirm the release'), forms.length);
  assert.equal(count('may not be recorded'), 1);
});

test('a ticket works once', async (t) => {
  const client = open(t, memory());
  const ticket = await client.request('a', (lock) => lock.detach(HOUR));
  assert.ok((await client.leader('a')).detached);

  const lock = await client.acquire('a', { ticket });
  await assert.rejects(client.acquire('a', { ticket }), pawl.InvalidTicketError);
  await assert.rejects(lock.detach(0), pawl.InvalidArgumentError);
  const [next] = await Promise.all([lock.detach(HOUR), lock.release()]);

  const last = await client.acquire('a', { ticket: next });
  assert.ok(last.token > lock.token);
  const [final] = await Promise.all([
    last.detach(HOUR),
    assert.rejects(last.releaseAfter(HOUR), pawl.LockLostError),
  ]);
  await client.request('a', { ticket: final }, () => {});

  const reader = await client.acquire('a', { mode: 'shared' });
  await assert.rejects(reader.detach(HOUR), pawl.UnsupportedError);
  await reader.release();
  assert.ok(await isFree(client, 'a'));
});

test('a refused delay still releases the lock', async (t) => {
  const client = open(t, memory());
  for (const delay of [1, -1, Infinity]) {
    const lock = await client.acquire('a');
    await assert.rejects(lock.releaseAfter(delay), /delay/);
    assert.ok(await isFree(client, 'a'));
  }
});

test('the command sees the same lock, also with a Unicode name', async (t) => {
  const { name, token } = await open(t).acquire(`${unique()}é🔒`);
  const output = await run(process.env.PAWL_BIN, ['who', '--json', '-u', urls.redis, name]);
  assert.ok(output.includes(token));
});

test('a released lock stays safe to use', async (t) => {
  const lock = await open(t).acquire(unique());
  await Promise.all([lock.verify().catch(() => {}), lock.release(), lock.release()]);
  await lock.release();
  assert.deepEqual([lock.held, lock.remaining, lock.signal.aborted], [false, 0, false]);
  await assert.rejects(lock.verify(), pawl.LockLostError);
  await assert.rejects(lock.extend(1000), pawl.LockLostError);
});

test('a signal applies only until the grant', async (t) => {
  const client = open(t);
  await assert.rejects(client.acquire('a', { signal: AbortSignal.abort() }), {
    name: 'AbortError',
  });

  const controller = new AbortController();
  const lock = await client.acquire(unique(), { signal: controller.signal });
  assert.deepEqual(getEventListeners(controller.signal, 'abort'), []);
  controller.abort();
  await lock.verify();
});

test('a signal ends a call at once, whatever the call waits for', async (t) => {
  const proxy = await startProxy();
  proxy.pause();
  const client = open(t, proxy.url);
  const asking = open(t, proxy.url, { password: () => sleep(1000, 'late') });
  const controller = new AbortController();
  const { signal } = controller;
  const calls = [
    client.acquire('a', { signal, steal: true }),
    client.once('a', { signal, period: HOUR }, assert.fail),
    client.watchLeader('a', { signal }).next(),
    asking.acquire('a', { signal }),
  ];

  controller.abort(new RangeError());
  const outcomes = calls.map((call) => Promise.race([call.catch((e) => e.name), nextTurn()]));
  assert.deepEqual(await Promise.all(outcomes), Array(calls.length).fill('RangeError'));
  proxy.resume();
});

test('a grant that races with an abort is released', async (t) => {
  const client = open(t, urls.redis, { ttl: HOUR });
  const name = unique();
  for (let i = 0; i < 50; i++) {
    const controller = new AbortController();
    const attempt = client.acquire(name, { signal: controller.signal });
    block(i / 25);
    controller.abort();
    await assert.rejects(attempt, { name: 'AbortError' });
  }
  await until(() => isFree(client, name));
});

test('a loss interrupts the callback, and fails request even if it is ignored', async (t) => {
  const client = open(t);
  const interrupted = ({ signal }) => sleep(HOUR, null, { signal });
  const ignoring = ({ signal }) => once(signal, 'abort');
  const releasing = (lock) => ignoring(lock).then(() => lock.release().catch(() => {}));
  for (const callback of [interrupted, ignoring, releasing]) {
    await assert.rejects(client.request(unique(), { maxHold: 100 }, callback), pawl.LockLostError);
  }
});

test('release reports a revoked lock once', async (t) => {
  const lock = await open(t).acquire(unique());
  await run(process.env.PAWL_BIN, ['break', '--immediate', '-u', urls.redis, lock.name]);
  await assert.rejects(lock.release(), pawl.LockLostError);
  await lock.release();
});

test('an earlier release does not hide a loss from `await using`', async (t) => {
  const lock = await open(t).acquire(unique());
  await run(process.env.PAWL_BIN, ['break', '--immediate', '-u', urls.redis, lock.name]);
  lock.release().catch(() => {});
  await assert.rejects(lock[Symbol.asyncDispose](), pawl.LockLostError);
});

test('the signal aborts before a call reports the loss', async (t) => {
  const client = open(t);
  const lock = await client.acquire(unique());
  client.close();
  while (lock.held); // keeps the event loop from reading the event
  await assert.rejects(lock.verify(), pawl.LockLostError);
  assert.ok(lock.signal.aborted);
});

test('the lease is renewed while the event loop is blocked', async (t) => {
  const lock = await open(t).acquire(unique(), { ttl: 9000 });
  let before;
  do {
    lock.check();
    before = lock.remaining;
    block(50);
  } while (lock.remaining <= before);
  await lock.verify();
});

test('a fixed lease can be extended, and kept after the client closes', async (t) => {
  const client = open(t);
  const lock = await client.acquire(unique(), { fixed: true, ttl: 60_000 });
  await lock.extend(HOUR);
  assert.ok(lock.remaining > 60_000);

  await lock.releaseAfter(HOUR);
  await lock.release();
  await client.close();
  assert.equal(await isFree(open(t), lock.name), false);
});

test('calls to a silent server leave the event loop and the thread pool free', async (t) => {
  const proxy = await startProxy();
  const options = { timeout: HOUR };
  const client = open(t, proxy.url);

  proxy.pause();
  const calls = [];
  for (let i = 0; i < 40; i++) {
    calls.push(client.query('a', options), client.breakLock('a', options));
    calls.push(client.request(unique(), options, () => nextTurn()));
  }
  const settled = Promise.allSettled(calls);
  try {
    await until(() => proxy.sockets.length > 0);
    assert.ok(await Promise.race([stat('.'), Promise.any(calls).then(() => false)]));
  } finally {
    proxy.resume();
    await settled;
  }
});

test('a client follows a password that changes', async (t) => {
  const admin = new Redis(urls.redis);
  t.after(() => admin.quit());
  let current;
  async function rotate() {
    const next = unique();
    await admin.acl('SETUSER', 'rotating', 'reset', 'on', `>${next}`, '~*', '&*', '+@all');
    current = next;
    await admin.client('KILL', 'USER', 'rotating');
  }

  await rotate();
  const url = urls.redis.replace('//', '//rotating@');
  const password = async () => {
    await nextTurn();
    return current;
  };
  const client = open(t, url, { password, ttl: HOUR });
  const lock = await client.acquire(unique());

  const calls = [
    () => client.query(lock.name),
    () => client.acquire(unique()),
    () => lock.verify(),
  ];
  for (const call of calls) {
    await rotate();
    await call();
  }

  await rotate();
  await lock.release();
  assert(await isFree(open(t), lock.name));

  await assert.rejects(open(t, url, { password: () => 'wrong' }).connect(), pawl.DeniedError);
  const cause = new RangeError();
  const failing = open(t, url, { password: () => Promise.reject(cause) });
  for (const name of ['a', 'b']) {
    const expected = { name: 'UnreachableError', lockName: name, cause };
    await assert.rejects(failing.acquire(name), expected);
    await assert.rejects(failing.once(name, { period: HOUR }, assert.fail), expected);
  }
});

test("a signal of another realm, such as jsdom's, needs only the standard methods", async (t) => {
  const { signal } = new AbortController();
  const methods = ['throwIfAborted', 'addEventListener', 'removeEventListener'];
  const foreign = Object.fromEntries(methods.map((key) => [key, signal[key].bind(signal)]));
  assert.ok(await isFree(open(t), unique(), { signal: foreign }));
});

test('a loop that retries a refused request lets the event loop run', async (t) => {
  const client = open(t, urls.mem, { maxPending: 1 });
  const { name } = await client.acquire(unique());
  client.acquire(name).catch(() => {});

  let turned = false;
  setImmediate(() => (turned = true));
  await assert.rejects(client.acquire(name), pawl.OverloadedError);
  assert.ok(turned);
});

test('acquire refuses a callback, which it would never call', async (t) => {
  await assert.rejects(open(t).acquire(unique(), {}, assert.fail), /use request/);
});
