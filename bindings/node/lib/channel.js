// Turns the events of a native client into promises.
'use strict';
const { setImmediate } = require('node:timers');
const { ClosedError, LockLostError } = require('./errors.js');
const { InlinePolicy } = require('./inline.js');
const native = require('./native.js');

// The values of pawl_event_type.
const Event = {
  GRANTED: 1,
  FAILED: 2,
  LOST: 3,
  RELEASED: 6,
  VERIFIED: 11,
  CONNECTED: 12,
  CLOSED: 13,
};

// The handle of a native client.
class Channel {
  // Maps IDs to targets. It also keeps the garbage collector from releasing held locks.
  targets = new Map();
  lastId = 0;
  #activities = 0;
  #freed = false;
  #closed = null;
  #resolveClosed = null;

  constructor(url, { ttl, margin, label, maxPending, forCorrectness, guarded }) {
    const onEvent = this.#dispatch.bind(this);
    const settings = [ttl, margin, label, maxPending, forCorrectness, guarded];
    this.service = native.open(this, onEvent, url, ...settings);
    this.inline = new InlinePolicy(url);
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
    });
    return this.#closed;
  }

  #dispatch(type, id, error) {
    if (type === Event.CLOSED) {
      this.#freed = true;
      native.freeClient(this);
      this.#resolveClosed?.();
      this.targets.forEach((target) => target.rejectAll(ClosedError, 'the client is closed'));
    } else {
      this.targets.get(id)?.receive(type, error);
    }
  }
}

// Receives the events with one ID. For an acquisition, it is also the handle of the native lock.
class Target {
  loss = null;
  freed = false;
  #controller = null;
  #waiters = [];

  constructor(channel) {
    this.channel = channel;
    this.id = ++channel.lastId;
  }

  // Created on demand, because an AbortController costs more than the rest of a lock.
  get signal() {
    this.#controller ??= new AbortController();
    if (this.loss) this.#controller.abort(this.loss);
    return this.#controller.signal;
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
    if (type === Event.LOST) this.markLost(error);
    else this.#settle(type === Event.FAILED ? Event.GRANTED : type, error);

    // A lost lock may never be released, so allow it to be collected.
    if (this.loss && this.#waiters.length === 0) this.channel.targets.delete(this.id);
  }

  markLost(error) {
    this.loss ??= error;
    this.#controller?.abort(this.loss);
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
    if (error) waiter.reject(error);
    else waiter.resolve();
  }
}

module.exports = { Channel, Event, Target };
