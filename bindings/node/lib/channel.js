// Turns the events of a native client into promises and log records.
'use strict';
const { AsyncResource } = require('node:async_hooks');
const diagnostics = require('node:diagnostics_channel').channel('pawl');
const timers = require('node:timers');
const { ClosedError, LockLostError, aboutLock, describeLock } = require('./errors.js');
const { InlinePolicy } = require('./inline.js');
const native = require('./native.js');
const { Password } = require('./password.js');

// An application's tests may replace the timers later.
const { clearInterval, clearTimeout, setImmediate, setInterval, setTimeout } = timers;

// The values of pawl_event_type.
const Event = {
  DEADLINE: -1, // added by the addon: a lock expires before #deadlineTimer fires
  GRANTED: 1,
  FAILED: 2,
  LOST: 3,
  RELEASED: 6,
  VERIFIED: 11,
  CONNECTED: 12,
  CLOSED: 13,
  DENIED: 14,
};
const PROBLEMS = { 4: 'degraded', 5: 'recovered', 9: 'renewal_late', 10: 'warning' };

const LOG_LEVELS = { granted: 'debug', released: 'debug', recovered: 'info' }; // or else warn
const DEFAULT_LOGGER = { warn: (message) => console.warn(message) };

const MAX_JOBS = 32; // each has a thread
const PASSWORD_INTERVAL_MS = 60_000;

// A failing logger or listener must not disturb the lock that caused the event.
function callSafely(listener, onError) {
  try {
    listener()?.then?.(undefined, onError);
  } catch (error) {
    onError(error);
  }
}

// Settles like `promise`, but rejects as soon as `signal` aborts. The work continues.
function abortable(promise, signal) {
  if (!signal) return promise;

  return new Promise((resolve, reject) => {
    const abort = () => reject(signal.reason);
    signal.addEventListener('abort', abort);
    promise.finally(() => signal.removeEventListener('abort', abort)).then(resolve, reject);
    signal.throwIfAborted();
  });
}

// The handle of a native client.
class Channel {
  // Maps IDs to targets. It also keeps the garbage collector from releasing held locks.
  targets = new Map();
  lastId = 0;
  #activities = 0;
  #freed = false;
  #closed = null;
  #resolveClosed = null;
  #sleepers = new Set();
  #jobs = 0;
  #queuedJobs = [];
  #logger;
  #onEvent;
  #password;
  #passwordTimer;
  #deadlineTimer;

  constructor(url, options) {
    const { ttl, margin, label, maxPending, forCorrectness, fenced } = options;
    const { logger = DEFAULT_LOGGER, onEvent, password } = options;
    this.#logger = logger;
    this.#onEvent = onEvent;
    this.inline = new InlinePolicy(url);

    const settings = [ttl, margin, label, maxPending, forCorrectness, fenced];

    // The addon delivers events in batches, and promise reactions would wait for a batch to end.
    // They do run after each immediate, so the server works on one caller's next request while this
    // thread serves the others. Timers and I/O run between two batches.
    const dispatch = (type, id, detail) => setImmediate(() => this.#dispatch(type, id, detail));
    this.backend = native.open(this, dispatch, url, ...settings, password && Password.PLACEHOLDER);
    if (!password) return;

    this.#password = new Password(password, (text) => this.#setPassword(text));
    this.#passwordTimer = setInterval(() => this.#refreshPassword(), PASSWORD_INTERVAL_MS).unref();
    this.#refreshPassword();
  }

  #setPassword(text) {
    if (!this.#freed) native.setPassword(this, text);
  }

  #refreshPassword() {
    this.#password.refresh().catch((error) => {
      this.#log('warn', error.message);
      this.#setPassword(undefined); // a denied request need not wait any longer
    });
  }

  // Calls operation(), which may log in, once there is a password.
  withPassword(operation) {
    return this.#password?.ready().then(operation) ?? operation();
  }

  get traced() {
    return this.#onEvent !== undefined || diagnostics.hasSubscribers;
  }

  // Sends an event to the logger, to onEvent and to the diagnostics channel.
  report(type, name, token, message, reason) {
    const level = LOG_LEVELS[type] ?? 'warn';
    if (!this.#logger?.[level] && !this.traced) return;

    message ??= `${describeLock(name)}: ${type} with token ${token}`;
    const event = { type, name, token, reason, message };
    this.#log(level, message);
    diagnostics.publish(event);
    callSafely(
      () => this.#onEvent?.(event),
      (error) => this.#log('warn', `onEvent failed: ${error?.stack ?? error}`),
    );
  }

  reportProblem(type, name, token, text) {
    const message = `${describeLock(name)}: ${text || 'the service replies again'}`;
    this.report(type, name, token || undefined, message);
  }

  #log(level, message) {
    callSafely(
      () => this.#logger?.[level]?.(`pawl: ${message}`),
      (error) => console.warn(`pawl: ${message} (the logger failed: ${error})`),
    );
  }

  // Returns the targets that have been granted `name`.
  holders(name) {
    const holds = (target) => target.grants?.some((grant) => grant.name === name);
    return [...this.targets.values()].filter(holds);
  }

  // Awaits start(), which calls a native function that blocks a thread of its own.
  async job(name, start) {
    if (this.#jobs++ >= MAX_JOBS) await new Promise((resolve) => this.#queuedJobs.push(resolve));
    try {
      return await this.withPassword(start);
    } catch (error) {
      throw aboutLock(error, name);
    } finally {
      this.#jobs--;
      this.#queuedJobs.shift()?.();
    }
  }

  // Waits for `ms`, but throws as soon as `signal` aborts or the client closes.
  async sleep(ms, signal) {
    if (!this.#closed && !signal?.aborted) {
      let wake;
      const woken = new Promise((resolve) => (wake = resolve));
      const timer = setTimeout(wake, Math.min(ms, 2 ** 31 - 1));
      this.#sleepers.add(wake);
      signal?.addEventListener('abort', wake);

      await woken;
      clearTimeout(timer);
      this.#sleepers.delete(wake);
      signal?.removeEventListener('abort', wake);
    }

    this.checkActive(signal);
  }

  checkActive(signal) {
    signal?.throwIfAborted();
    if (this.#closed) throw new ClosedError('the client is closed');
  }

  // Keeps the event loop alive until the matching unref().
  ref() {
    if (this.#activities++ === 0 && !this.#freed) native.keepAlive(this, true);
  }

  unref() {
    if (--this.#activities === 0 && !this.#freed) native.keepAlive(this, false);
  }

  close() {
    this.#closed ??= new Promise((resolve) => {
      this.#resolveClosed = resolve;
      this.ref();
      native.shutdown(this);
      this.#sleepers.forEach((wake) => wake());
    });
    return this.#closed;
  }

  // libpawl's thread reports an expiry. This timer does so too, in case that thread hangs.
  #checkDeadlines() {
    clearTimeout(this.#deadlineTimer);
    const delay = native.checkDeadlines(this);
    if (delay >= 0) this.#deadlineTimer = setTimeout(() => this.#checkDeadlines(), delay).unref();
  }

  #dispatch(type, id, detail) {
    if (this.#freed) return; // DEADLINE is not in libpawl's queue, so it can follow CLOSED

    if (type === Event.CLOSED) {
      this.#freed = true;
      clearInterval(this.#passwordTimer);
      clearTimeout(this.#deadlineTimer);
      native.freeClient(this);
      this.#resolveClosed?.();
      this.targets.forEach((target) => target.rejectAll(ClosedError, 'the client is closed'));
    } else if (type === Event.DEADLINE) {
      this.#checkDeadlines();
    } else if (type === Event.DENIED) {
      this.#refreshPassword();
    } else if (type in PROBLEMS) {
      this.reportProblem(PROBLEMS[type], ...detail);
    } else {
      this.targets.get(id)?.receive(type, detail);
    }
  }
}

// Receives the events with one ID. For an acquisition, it is also the handle of the native lock.
class Target {
  loss = null;
  freed = false;
  grants = null;
  #context; // lets a tracer attribute a loss to the caller
  #abortReason;
  #controller = null;
  #waiters = [];

  // `name` identifies the lock in errors and events. For a set, it is the first name.
  constructor(channel, name) {
    this.channel = channel;
    this.id = ++channel.lastId;
    this.name = name;
    if (channel.traced) this.#context = new AsyncResource('pawl');
  }

  // Created on demand, because an AbortController costs more than the rest of a lock.
  get signal() {
    this.#controller ??= new AbortController();
    if (this.#abortReason !== undefined) this.#controller.abort(this.#abortReason);
    return this.#controller.signal;
  }

  abort(reason) {
    this.#abortReason ??= reason;
    this.#controller?.abort(reason);
  }

  report(type, message, reason) {
    this.channel.report(type, this.name, this.grants?.[0].token, message, reason);
  }

  // Returns why the lock is not held.
  explain() {
    const error = this.loss ?? (this.freed ? undefined : native.explain(this));
    return aboutLock(error ?? new LockLostError('the lock has been released'), this.name);
  }

  job(method, argument) {
    return this.channel.job(this.name, () => {
      if (this.freed) throw this.explain();
      return method(this, argument);
    });
  }

  // Calls start(budget), which returns true if the request has already succeeded. Otherwise the
  // next event of this type has the result. An immediate result waits for the event loop too, so
  // that a retry loop cannot starve timers and I/O.
  request(type, start) {
    return new Promise((resolve, reject) => {
      const waiter = { type, resolve, reject };
      this.channel.targets.set(this.id, this);
      this.channel.ref();

      try {
        if (start(this.channel.inline.start())) setImmediate(() => this.#finish(waiter, null));
        else this.#waiters.push(waiter);
      } catch (error) {
        setImmediate(() => this.#finish(waiter, error));
      }
    });
  }

  receive(type, error) {
    if (type === Event.LOST) this.markLost(this.explain());
    else this.#settle(type === Event.FAILED ? Event.GRANTED : type, error);

    // A lost lock may never be released, so allow it to be collected.
    if (this.loss && this.#waiters.length === 0) this.channel.targets.delete(this.id);
  }

  markLost(error) {
    if (this.loss) return;

    this.loss = aboutLock(error, this.name);
    const report = () => this.report('lost', error.message, error.reason);
    if (this.#context) this.#context.runInAsyncScope(report);
    else report();
    this.abort(error);
  }

  rejectAll(ErrorClass, message) {
    while (this.#waiters.length > 0) this.#settle(this.#waiters[0].type, new ErrorClass(message));
    this.channel.targets.delete(this.id);
  }

  // Drops the native lock. If it is pending or held, libpawl releases it in the background.
  free() {
    if (this.freed) return;

    this.freed = true;
    this.rejectAll(LockLostError, 'the lock has been released');
    native.freeLock(this);
  }

  #settle(type, error) {
    const index = this.#waiters.findIndex((waiter) => waiter.type === type);
    if (index < 0) return;

    const waiter = this.#waiters[index];
    this.#waiters = this.#waiters.filter((other) => other !== waiter);
    this.#finish(waiter, error);
  }

  #finish(waiter, error) {
    this.channel.inline.finish();
    this.channel.unref();
    if (error) waiter.reject(aboutLock(error, this.name));
    else waiter.resolve();
  }
}

module.exports = { Channel, Event, Target, abortable };
