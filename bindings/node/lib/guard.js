'use strict';
const { pathToFileURL } = require('node:url');
const { ClosedError, DeniedError, aboutLock } = require('./errors.js');
const native = require('./native.js');
const { Password } = require('./password.js');
const validate = require('./validate.js');

const RULES = { ge: 1, gt: 2 };
const OPTIONS = { timeout: validate.duration, writer: validate.text, password: validate.callback };
const WRITE_OPTIONS = { rule: validate.oneOf(...Object.keys(RULES)) };

function writeArguments(resource, lock, options = {}) {
  const grant = validate.grant(lock);
  validate.text(resource, 'the resource');
  validate.options(options, WRITE_OPTIONS);
  return [resource, ...grant, RULES[options.rule]];
}

// Resolves a relative path, so that handles opened after a chdir use the same store.
function absoluteUrl(url) {
  if (!/^dir:(?![/:?]|%2[Ff]|$)/.test(url)) return url;

  const directory = pathToFileURL('./').pathname;
  return url.replace(':', () => `:${directory}`);
}

class Guard {
  #handle = {};
  #settings;
  #password;
  #queue = Promise.resolve();
  #entering = new Map();
  #closed = null;

  constructor(url, options = {}) {
    validate.text(url, 'the URL');
    validate.options(options, OPTIONS);

    const { timeout, writer, password } = options;
    const setPassword = (text) => native.setGuardPassword(this.#handle, text);
    this.#password = password && new Password(password, setPassword);
    this.#settings = [absoluteUrl(url), timeout, writer, password && Password.PLACEHOLDER];
    native.openGuard(this.#handle, ...this.#settings);
  }

  async get(resource) {
    validate.text(resource, 'the resource');
    return (await this.#enqueue(native.get, resource)) ?? null;
  }

  async put(resource, lock, data, options) {
    validate.data(data, 'the data');
    await this.#enqueue(native.put, ...writeArguments(resource, lock, options), Buffer.from(data));
  }

  async seal(resource, lock, options) {
    await this.#enqueue(native.seal, ...writeArguments(resource, lock, options));
  }

  async enter(resource, lock, callback, options) {
    validate.callback(callback, 'the callback');
    this.#checkOpen();

    // An entered handle refuses other calls, so use a separate one.
    const handle = {};
    native.openGuard(handle, ...this.#settings);
    try {
      await this.#enterInTurn(handle, ...writeArguments(resource, lock, options));
      return validate.finished(await callback());
    } finally {
      native.closeGuard(handle);
    }
  }

  close() {
    this.#closed ??= this.#queue.then(() => native.closeGuard(this.#handle));
    return this.#closed;
  }

  [Symbol.asyncDispose]() {
    return this.close();
  }

  #checkOpen() {
    if (this.#closed) throw new ClosedError('the guard is closed');
  }

  // A waiting call occupies a thread, so only one call waits for each resource.
  async #enterInTurn(handle, resource, lockName, ...args) {
    const start = () => native.enter(handle, resource, lockName, ...args);
    const entered = this.#entering.get(resource)?.then(start, start) ?? start();

    this.#entering.set(resource, entered);
    try {
      await entered;
    } catch (error) {
      throw aboutLock(error, lockName);
    } finally {
      if (this.#entering.get(resource) === entered) this.#entering.delete(resource);
    }
  }

  async #withPassword(call) {
    await this.#password.ready();
    return call().catch((error) => {
      if (error instanceof DeniedError) return this.#password.refresh().then(call);
      throw error;
    });
  }

  // Only one thread at a time may use the native handle.
  #enqueue(method, resource, lockName, ...args) {
    this.#checkOpen();
    const call = () => method(this.#handle, resource, lockName, ...args);
    const result = this.#queue
      .then(() => (this.#password ? this.#withPassword(call) : call()))
      .catch((error) => Promise.reject(aboutLock(error, lockName)));
    this.#queue = result.catch(() => {});
    return result;
  }
}

module.exports = { Guard };
