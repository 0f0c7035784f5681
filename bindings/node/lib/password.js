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

  // A failure counts as an outage, because the callback usually asks a service such as a vault.
  async refresh() {
    this.#asking ??= this.#ask().finally(() => (this.#asking = null));
    try {
      await this.#asking;
    } catch (cause) {
      throw new UnreachableError(`the password callback failed: ${cause}`, { cause });
    }
  }

  // Returns whether an old password may have caused `error`, which ends an operation that began at
  // `startedAt`. The operation can share a login that began earlier, even when it is repeated.
  async #explains(error, startedAt) {
    if (!(error instanceof DeniedError)) return false;

    await this.refresh();
    return this.#changedAt >= startedAt - TIMEOUT_MS;
  }

  // Awaits operation(), which may log in.
  async use(operation) {
    if (this.#answer === undefined) await this.refresh();
    else if (this.stale) await this.refresh().catch(() => {}); // the old answer may still work

    const startedAt = performance.now();
    for (let attempt = 1; ; attempt++) {
      try {
        return await operation();
      } catch (error) {
        if (attempt === MAX_ATTEMPTS || !(await this.#explains(error, startedAt))) throw error;
      }
    }
  }

  async #ask() {
    let timer;
    const timeout = new Promise((resolve, reject) => {
      timer = setTimeout(() => reject(new Error(`no answer within ${TIMEOUT_MS} ms`)), TIMEOUT_MS);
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
