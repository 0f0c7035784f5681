'use strict';
const { addAbortListener } = require('node:events');
const { Channel, Event, Target } = require('./channel.js');
const { BusyError, InvalidArgumentError } = require('./errors.js');
const { Lock } = require('./lock.js');
const native = require('./native.js');
const validate = require('./validate.js');

const CLIENT_OPTIONS = {
  ttl: validate.positiveDuration,
  margin: validate.positiveDuration,
  label: validate.text,
  maxPending: validate.count,
  forCorrectness: validate.flag,
  guarded: validate.flag,
};
const COMMON_OPTIONS = {
  ifAvailable: validate.flag,
  timeout: validate.duration,
  signal: validate.signal,
  ttl: validate.positiveDuration,
  maxHold: validate.positiveDuration,
  label: validate.text,
  fixed: validate.flag,
};
const LOCK_OPTIONS = { ...COMMON_OPTIONS, mode: validate.mode, slots: validate.count };
const ONCE_OPTIONS = { ...COMMON_OPTIONS, period: validate.duration, offset: validate.offset };
const REPLY_OPTIONS = { timeout: validate.duration };

function startAcquire(target, names, options, budget) {
  const { ifAvailable, timeout, ttl, maxHold, mode, label, slots, fixed } = options;
  for (const name of names) validate.text(name, 'the lock name');
  if (ifAvailable && timeout !== undefined) {
    throw new InvalidArgumentError('ifAvailable does not wait, so it cannot have a timeout');
  }

  const { channel, id } = target;
  const wait = ifAvailable ? 0 : timeout;
  const shared = mode === 'shared';
  const settings = [wait, ttl, maxHold, shared, label, slots, fixed];
  return native.acquire(channel, target, id, names, ...settings, budget);
}

async function acquire(target, name, options) {
  validate.options(options, LOCK_OPTIONS);
  const { signal, ifAvailable, mode, slots } = options;
  const names = Array.isArray(name) ? [...name] : [name];
  signal?.throwIfAborted();

  let listener;
  try {
    listener = signal && addAbortListener(signal, () => target.free());
    await target.request(Event.GRANTED, (budget) => startAcquire(target, names, options, budget));
    signal?.throwIfAborted();

    // The lock may have been lost while the event loop was busy.
    const lock = new Lock(target, names, { mode, slots });
    lock.check();
    return lock;
  } catch (error) {
    target.free();
    signal?.throwIfAborted();
    if (ifAvailable && error instanceof BusyError) return null;

    // The error was created in an event callback, whose stack does not show the caller.
    Error.captureStackTrace(error);
    throw error;
  } finally {
    listener?.[Symbol.dispose]();
  }
}

async function runLocked(target, name, options, callback) {
  const lock = await acquire(target, name, options);
  if (!lock) return callback(null);

  // The callback may be waiting only for lock.signal.
  target.channel.ref();
  try {
    const result = validate.finished(await callback(lock));
    await lock[Symbol.asyncDispose]();
    return result;
  } catch (error) {
    // An API that lock.signal has interrupted wraps the loss in an AbortError.
    const interrupted = target.loss && error?.name === 'AbortError' && error.cause === target.loss;
    await lock.release().catch(() => {});
    throw interrupted ? target.loss : error;
  } finally {
    target.channel.unref();
  }
}

class Client {
  #channel;

  constructor(url, options = {}) {
    validate.text(url, 'the URL');
    validate.options(options, CLIENT_OPTIONS);
    this.#channel = new Channel(url, options);
  }

  acquire(name, options = {}) {
    return acquire(new Target(this.#channel), name, options);
  }

  async request(name, options = {}, callback) {
    if (callback === undefined) [options, callback] = [{}, options];
    validate.callback(callback, 'the callback');
    return await runLocked(new Target(this.#channel), name, options, callback);
  }

  async once(name, options, callback) {
    validate.options(options, ONCE_OPTIONS);
    validate.duration(options.period, 'period');
    validate.callback(callback, 'the callback');

    const { period: duration, offset, ...lockOptions } = options;
    const { raw, ...period } = native.oncePeriod(this.#channel, duration, offset);

    if (!options.ifAvailable) {
      // A limited wait retries until it ends, which would hide a wrong URL for a whole period.
      const { timeout = Infinity } = options;
      if (timeout === Infinity) await this.connect();
      lockOptions.timeout = Math.min(timeout, duration);
    }

    const target = new Target(this.#channel);
    return await runLocked(target, name, lockOptions, async (lock) => {
      if (!lock || (await native.onceCheck(target, raw))) return { ran: false };

      lock.check(); // the event loop may have been blocked
      const value = validate.finished(await callback(lock, period));
      lock.check();
      await native.onceCommit(target, raw);
      return { ran: true, value };
    });
  }

  async query(name, options = {}) {
    if (name !== undefined) validate.text(name, 'the lock name');
    validate.options(options, REPLY_OPTIONS);

    const snapshot = { held: [], pending: [] };
    for (const { held, ...info } of await native.inspect(this.#channel, name, options.timeout)) {
      if (held) snapshot.held.push(info);
      else snapshot.pending.push(info);
    }
    return snapshot;
  }

  async connect(options = {}) {
    validate.options(options, REPLY_OPTIONS);
    const target = new Target(this.#channel);
    const start = () => native.connect(this.#channel, target.id, options.timeout);
    try {
      await target.request(Event.CONNECTED, start);
    } finally {
      this.#channel.targets.delete(target.id);
    }
  }

  close() {
    return this.#channel.close();
  }

  [Symbol.asyncDispose]() {
    return this.close();
  }
}

module.exports = { Client };
