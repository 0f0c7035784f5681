'use strict';
const { Event } = require('./channel.js');
const { ClosedError, InvalidArgumentError, LockLostError } = require('./errors.js');
const native = require('./native.js');
const validate = require('./validate.js');

class Lock {
  #target;
  #released = null;
  #lastVerify = null;

  constructor(target, names, { mode = 'exclusive', slots = 1 }) {
    const { service } = target.channel;
    const grants = names.map((_, i) => ({
      name: native.name(target, i),
      token: native.token(target, i),
      service,
    }));

    this.#target = target;
    target.grants = grants;
    target.name = grants[0].name;
    this.name = grants[0].name;
    this.token = grants[0].token;
    this.service = service;
    this.mode = mode;
    this.slot = slots > 1 ? native.slot(target) : 0;
    this.grants = grants;
  }

  get signal() {
    return this.#target.signal;
  }

  get held() {
    return !this.#target.freed && native.held(this.#target);
  }

  get remaining() {
    return this.#target.freed ? 0 : native.remaining(this.#target);
  }

  check() {
    if (!this.held) this.#fail(this.#target.explain());
  }

  async verify(options = {}) {
    validate.options(options, { timeout: validate.duration });
    const target = this.#target;
    const send = () => {
      this.check();
      return target.request(Event.VERIFIED, () => native.verify(target, options.timeout));
    };
    const start = () => target.channel.withPassword(send);

    // An event does not identify its call, so concurrent calls could exchange their results.
    this.#lastVerify = this.#lastVerify?.then(start, start) ?? start();
    await this.#lastVerify.catch((error) => this.#fail(error));
  }

  async extend(ttl) {
    validate.duration(ttl, 'ttl');
    this.check();
    await this.#target.job(native.extend, ttl).catch((error) => this.#fail(error));
  }

  release() {
    // Only the first call reports an error.
    if (this.#released) {
      return this.#released.catch(() => (this.#target.freed ? undefined : this.release()));
    }

    this.#released = this.#releaseNow();
    return this.#released;
  }

  async releaseAfter(delay) {
    validate.duration(delay, 'delay');
    this.check();
    this.#released ??= this.#releaseLater(delay);
    await this.#released;
  }

  async [Symbol.asyncDispose]() {
    await this.release();
    if (this.#target.loss) throw this.#target.loss; // an earlier release() has received the error
  }

  // Aborts the signal before it throws a loss, because the event may not have arrived yet.
  #fail(error) {
    if (error instanceof LockLostError && !this.#released) this.#target.markLost(error);
    throw error;
  }

  async #releaseNow() {
    const target = this.#target;
    try {
      await target.request(Event.RELEASED, (budget) => native.release(target, budget));
      target.report('released');
    } catch (error) {
      if (error instanceof LockLostError) target.markLost(error);
      if (error instanceof ClosedError) {
        target.markLost(new LockLostError('the client was closed', { reason: 'closed' }));
      }
      if (target.loss) throw target.loss;

      target.report('warning', error.message);
      throw error;
    } finally {
      target.free();
    }
  }

  async #releaseLater(delay) {
    try {
      await this.#target.job(native.releaseAfter, delay);
      this.#target.report('released');
    } catch (error) {
      // After an invalid request, the lock is still held and needs a release.
      if (error instanceof InvalidArgumentError) this.#released = null;
      if (error instanceof LockLostError) this.#target.markLost(error);
      throw error;
    } finally {
      if (this.#released) this.#target.free();
    }
  }
}

module.exports = { Lock };
