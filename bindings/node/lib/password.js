// Passes the result of a password callback to a client.
'use strict';
const { clearTimeout, setTimeout } = require('node:timers');
const { UnreachableError } = require('./errors.js');
const validate = require('./validate.js');

const TIMEOUT_MS = 5000;

class Password {
  // libpawl needs a password when it opens, and the callback can be asynchronous. No login uses
  // this one, because each call first awaits ready().
  static PLACEHOLDER = 'not asked yet';

  #callback;
  #set;
  #answered = false;
  #asking = null;

  constructor(callback, set) {
    this.#callback = callback;
    this.#set = set;
  }

  async ready() {
    if (!this.#answered) await this.refresh();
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

  async #ask() {
    let timer;
    const timeout = new Promise((resolve, reject) => {
      timer = setTimeout(() => reject(new Error(`no answer within ${TIMEOUT_MS} ms`)), TIMEOUT_MS);
    });

    try {
      const answer = await Promise.race([this.#callback.call(), timeout]);
      validate.text(answer, 'the password');
      this.#set(answer);
      this.#answered = true;
    } finally {
      clearTimeout(timer);
    }
  }
}

module.exports = { Password };
