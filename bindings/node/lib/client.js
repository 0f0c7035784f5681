'use strict';
const { clearTimeout, setTimeout } = require('node:timers');
const { Channel, Event, Target, abortable } = require('./channel.js');
const { lead, watchLeader } = require('./election.js');
const { BusyError, LockLostError, PawlError, aboutLock, describeLock } = require('./errors.js');
const { grantsOf, refuseShared, sealStrictly } = require('./grant.js');
const { Lock } = require('./lock.js');
const native = require('./native.js');
const validate = require('./validate.js');

const CLIENT_OPTIONS = {
  ttl: validate.positiveDuration,
  margin: validate.positiveDuration,
  label: validate.text,
  maxPending: validate.count,
  forCorrectness: validate.flag,
  fenced: validate.flag,
  password: validate.callback,
  logger: validate.logger,
  onEvent: validate.callback,
};
const LEAD_OPTIONS = {
  timeout: validate.duration,
  signal: validate.signal,
  ttl: validate.positiveDuration,
  maxHold: validate.positiveDuration,
  label: validate.text,
  fixed: validate.flag,
  seal: validate.stores,
};
const COMMON_OPTIONS = { ...LEAD_OPTIONS, ifAvailable: validate.flag, ticket: validate.text };
const LOCK_OPTIONS = {
  ...COMMON_OPTIONS,
  mode: validate.mode,
  slots: validate.count,
  steal: validate.flag,
};
const ONCE_OPTIONS = { ...COMMON_OPTIONS, period: validate.duration, offset: validate.offset };
const REPLY_OPTIONS = { timeout: validate.duration };
const BREAK_OPTIONS = { ...REPLY_OPTIONS, immediate: validate.flag };
const WATCH_OPTIONS = { interval: validate.positiveDuration, signal: validate.signal };

async function breakLock(channel, name, { timeout, immediate }) {
  const result = await channel.job(name, () => native.breakLock(channel, name, timeout, immediate));

  // A holder in this client would otherwise notice at its next renewal.
  const verify = (target) => target.request(Event.VERIFIED, () => native.verify(target));
  await Promise.allSettled(channel.holders(name).map(verify));
  return result;
}

const SLOW_SEAL =
  "the seal has waited for 10 s; an earlier holder's transaction may be open, or the pool may have " +
  'no free connection; acquire the lock before you begin a transaction';

// Applies the option `seal`. After an error, the caller must release the lock.
async function sealStores(target, lock, { seal, signal }) {
  const sealId = native.newSealId();

  // Some pools wait without a limit, even if all their connections belong to callers that are sealing.
  const warn = () => target.report('warning', `${describeLock(lock.name)}: ${SLOW_SEAL}`);
  const timer = setTimeout(warn, 10_000).unref();
  try {
    for (const store of [seal].flat()) {
      for (const grant of grantsOf(lock)) {
        signal?.throwIfAborted();
        await abortable(sealStrictly(store, grant, sealId), signal);
        lock.check(); // a seal can wait for longer than the lock lasts
      }
    }
  } finally {
    clearTimeout(timer);
  }
}

// One call of acquire, request or once, or one campaign of lead.
class Acquisition {
  #channel;
  #names;
  #options;

  constructor(channel, name, options) {
    this.#channel = channel;
    this.#names = Array.isArray(name) ? [...new Set(name)] : [name];
    this.#options = options;
    this.target = new Target(channel, this.#names[0]);
  }

  #validate() {
    validate.options(this.#options, LOCK_OPTIONS);
    for (const name of this.#names) validate.text(name, 'the lock name');

    const { ifAvailable, timeout, steal, mode, slots, ticket, seal } = this.#options;
    if (seal) refuseShared(this.#names[0], mode);
    if (steal && ticket !== undefined) throw new TypeError('steal would end the ticket; omit it');
    if (ifAvailable && timeout !== undefined) {
      throw new TypeError('ifAvailable does not wait, so it cannot have a timeout');
    }
    if (steal && (ifAvailable || mode === 'shared' || slots > 1 || this.#names.length > 1)) {
      throw new TypeError('steal needs one exclusive name, and excludes ifAvailable');
    }
  }

  async acquire() {
    this.#validate();
    const lock = await this.#grant();
    try {
      if (lock && this.#options.seal) await sealStores(this.target, lock, this.#options);
      return lock;
    } catch (error) {
      await lock.release().catch(() => {});
      throw error;
    }
  }

  async #grant() {
    const { signal, ifAvailable, steal, mode, slots } = this.#options;
    signal?.throwIfAborted();

    const channel = this.#channel;
    try {
      if (steal) await abortable(breakLock(channel, this.#names[0], { immediate: true }), signal);
      await abortable(
        channel.withPassword(() => this.#request()),
        signal,
      );
      signal?.throwIfAborted();

      // The lock may have been lost while the event loop was busy.
      const lock = new Lock(this.target, this.#names, { mode, slots });
      this.target.report('granted');
      lock.check();
      return lock;
    } catch (error) {
      this.target.free();
      signal?.throwIfAborted();
      if (ifAvailable && error instanceof BusyError) return null;

      // The error was created in an event callback, whose stack does not show the caller.
      if (error instanceof PawlError) Error.captureStackTrace(error);
      throw aboutLock(error, this.#names[0]);
    }
  }

  #request() {
    const { signal, ifAvailable, timeout, ttl, maxHold, mode, label, slots, fixed } = this.#options;
    const wait = ifAvailable ? 0 : timeout;
    const settings = [
      wait,
      ttl,
      maxHold,
      mode === 'shared',
      label,
      slots,
      fixed,
      this.#options.ticket,
    ];
    const { target } = this;
    signal?.throwIfAborted();

    return target.request(Event.GRANTED, (budget) =>
      native.acquire(this.#channel, target, target.id, this.#names, ...settings, budget),
    );
  }

  async run(callback) {
    validate.callback(callback, 'the callback');
    const lock = await this.acquire();
    if (!lock) return callback(null);

    // The callback may be waiting only for lock.signal.
    const { target } = this;
    this.#channel.ref();
    try {
      const result = validate.finished(await callback(lock));
      await lock.release();
      if (target.loss) throw target.loss; // the callback's own release() has received the error
      return result;
    } catch (error) {
      // An API that lock.signal has interrupted wraps the loss in an AbortError.
      const { loss } = target;
      const interrupted = loss && error?.name === 'AbortError' && error.cause === loss;
      await lock.release().catch(() => {});
      throw interrupted ? loss : error;
    } finally {
      this.#channel.unref();
    }
  }
}

let channelOf;

class Client {
  #channel;

  static {
    channelOf = (client) => client.#channel;
  }

  constructor(url, options = {}) {
    validate.text(url, 'the URL');
    validate.options(options, CLIENT_OPTIONS);
    this.#channel = new Channel(url, options);
  }

  acquire(name, options = {}, callback) {
    if (callback) return Promise.reject(new TypeError('acquire takes no callback; use request'));
    return new Acquisition(this.#channel, name, options).acquire();
  }

  request(name, options = {}, callback) {
    if (callback === undefined) [options, callback] = [{}, options];
    return new Acquisition(this.#channel, name, options).run(callback);
  }

  async once(name, options, callback) {
    validate.options(options, ONCE_OPTIONS);
    validate.duration(options.period, 'period');
    validate.callback(callback, 'the callback');

    const { period: duration, offset, seal, ...lockOptions } = options;
    const { raw, ...period } = native.oncePeriod(this.#channel, duration, offset);

    if (!options.ifAvailable) {
      // A limited wait retries until it ends, which would hide a wrong URL for a whole period.
      const { timeout = Infinity, signal } = options;
      const rethrow = (error) => Promise.reject(aboutLock(error, [name].flat()[0]));
      if (timeout === Infinity) await abortable(this.connect().catch(rethrow), signal);
      lockOptions.timeout = Math.min(timeout, duration);
    }

    const acquisition = new Acquisition(this.#channel, name, lockOptions);
    return await acquisition.run(async (lock) => {
      const { target } = acquisition;
      if (!lock || (await target.job(native.onceCheck, raw))) return { ran: false };

      lock.check(); // the event loop may have been blocked
      if (seal) await sealStores(target, lock, options);
      const value = validate.finished(await callback(lock, period));
      lock.check();

      // The job has run, so an error that invites a retry must not reach the caller.
      await target.job(native.onceCommit, raw).catch((error) => {
        if (error instanceof LockLostError) throw error;
        const text = 'the job succeeded, but its period may not be recorded';
        target.report('warning', `${error.message}; ${text}`);
      });
      return { ran: true, value };
    });
  }

  async lead(name, options = {}, callback) {
    if (callback === undefined) [options, callback] = [{}, options];
    validate.text(name, 'the lock name');
    validate.options(options, LEAD_OPTIONS);
    validate.callback(callback, 'the callback');

    const newAcquisition = () => new Acquisition(this.#channel, name, options);
    return await lead(newAcquisition, options.signal, callback);
  }

  async leader(name, options) {
    validate.text(name, 'the lock name');
    return (await this.query(name, options)).held[0] ?? null;
  }

  watchLeader(name, options = {}) {
    validate.text(name, 'the lock name');
    validate.options(options, WATCH_OPTIONS);
    const getLeader = () => abortable(this.leader(name), options.signal);
    return watchLeader(this.#channel, name, getLeader, options);
  }

  async breakLock(name, options = {}) {
    validate.text(name, 'the lock name');
    validate.options(options, BREAK_OPTIONS);
    return await breakLock(this.#channel, name, options);
  }

  async query(name, options = {}) {
    if (name !== undefined) validate.text(name, 'the lock name');
    validate.options(options, REPLY_OPTIONS);

    const snapshot = { held: [], pending: [] };
    const inspect = () => native.inspect(this.#channel, name, options.timeout);
    for (const { held, ...info } of await this.#channel.job(name, inspect)) {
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
      await this.#channel.withPassword(() => target.request(Event.CONNECTED, start));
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

module.exports = { Client, channelOf };
