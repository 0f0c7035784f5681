'use strict';
const { Event } = require('./channel.js');
const {
  ClosedError,
  InvalidArgumentError,
  LockLostError,
  UnsupportedError,
} = require('./errors.js');
const native = require('./native.js');
const validate = require('./validate.js');

class Lock {
  #target;
  #released = null;
  #detaching = null;
  #lastVerify = null;

  constructor(target, names, { mode = 'exclusive', slots = 1 }) {
    const { backend } = target.channel;
    const grants = names.map((_, i) => ({
      name: native.name(target, i),
      token: native.token(target, i),
      backend,
      mode,
    }));

    this.#target = target;
    target.grants = grants;
    target.name = grants[0].name;
    this.name = grants[0].name;
    this.token = grants[0].token;
    this.backend = backend;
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
    if (this.#detaching) return this.#detaching.then(() => this.release());
    if (this.#released) return this.#released.catch(() => {}); // only the first call reports a loss

    const target = this.#target;
    const start = (budget) => native.release(target, budget);
    return (this.#released = this.#finish(target.request(Event.RELEASED, start)));
  }

  async releaseAfter(delay) {
    while (this.#detaching) await this.#detaching;
    try {
      validate.duration(delay, 'delay');
      this.check();
    } catch (error) {
      await this.release();
      throw error;
    }
    this.#released ??= this.#finish(this.#target.job(native.releaseAfter, delay));
    await this.#released;
  }

  async detach(ttl) {
    validate.duration(ttl, 'ttl');
    while (this.#detaching) await this.#detaching;
    this.check();

    const ticket = this.#target.job(native.detach, ttl);
    this.#detaching = ticket.then(
      () => null,
      (error) => error,
    );
    const error = await this.#detaching;
    this.#detaching = null;

    const stillHeld = error instanceof UnsupportedError || error instanceof InvalidArgumentError;
    if (!stillHeld) await (this.#released ??= this.#finish(ticket));
    return ticket;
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

  // The work is done, so an error that invites a retry is only logged.
  async #finish(releasing) {
    const target = this.#target;
    try {
      await releasing;
      target.report('released');
    } catch (error) {
      if (error instanceof LockLostError) target.markLost(error);
      if (error instanceof ClosedError) {
        target.markLost(new LockLostError('the client was closed', { reason: 'closed' }));
      }
      if (target.loss) throw target.loss;

      target.report('warning', error.message);
      if (error instanceof InvalidArgumentError) throw error; // released without the delay
    } finally {
      target.free();
    }
  }
}

module.exports = { Lock };
