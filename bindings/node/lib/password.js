// Supplies the password callback of a client or guard to libpawl.
//
// libpawl reads the password on any of its threads, sometimes while it holds the client's mutex. It
// cannot wait for JavaScript there: the event loop may need that mutex, and renewals would stop. So
// libpawl reads the last answer from shared memory, and marks it as used. The callback is asked
// again once its answer has been used or is old. If the server denies a login because the password
// has changed in between, the operation is repeated with the new answer.
'use strict';
const { performance } = require('node:perf_hooks');
const { clearTimeout, setTimeout } = require('node:timers');
const { DeniedError, UnreachableError } = require('./errors.js');
const native = require('./native.js');
const validate = require('./validate.js');

const MAX_BYTES = 8191;
const MAX_AGE_MS = 60_000;
const TIMEOUT_MS = 5000;
const MAX_ATTEMPTS = 5;

class Password {
  store = Buffer.alloc(MAX_BYTES + 2); // struct password_store
  #callback;
  #answer;
  #askedAt = -Infinity;
  #changedAt = -Infinity;
  #asking = null;

  constructor(callback) {
    this.#callback = callback;

    // libpawl checks that there is a password when it opens. No login uses this one.
    native.setPassword(this.store, 'not asked yet');
  }

  get stale() {
    if (this.#answer === undefined) return false;
    return this.store[0] !== 0 || performance.now() - this.#askedAt > MAX_AGE_MS;
  }

  refresh() {
    this.#asking ??= this.#ask().finally(() => (this.#asking = null));
    return this.#asking;
  }

  // Awaits operation(), which may log in.
  async use(operation) {
    if (this.#answer === undefined) await this.refresh();
    else if (this.stale) await this.refresh().catch(() => {}); // the old answer may still work

    // The operation can share a login that began before the change, even when it is repeated.
    const since = performance.now() - TIMEOUT_MS;
    for (let attempt = 1; ; attempt++) {
      try {
        return await operation();
      } catch (error) {
        if (!(error instanceof DeniedError) || attempt === MAX_ATTEMPTS) throw error;
        await this.refresh();
        if (this.#changedAt < since) throw error;
      }
    }
  }

  async #ask() {
    let timer;
    const timeout = new Promise((resolve, reject) => {
      const message = `the password callback did not return within ${TIMEOUT_MS} ms`;
      timer = setTimeout(() => reject(new UnreachableError(message)), TIMEOUT_MS);
    });

    try {
      const answer = await Promise.race([this.#callback.call(), timeout]);
      validate.text(answer, 'the password');
      if (Buffer.byteLength(answer) > MAX_BYTES) throw new RangeError('the password is too long');
      if (answer !== (this.#answer ?? answer)) this.#changedAt = performance.now();
      this.#answer = answer;
      native.setPassword(this.store, answer);
    } finally {
      this.#askedAt = performance.now();
      clearTimeout(timer);
    }
  }
}

module.exports = { Password };
