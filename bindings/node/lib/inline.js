// Decides when a request waits for its reply in the calling thread. With a server on the same host,
// passing a lone request to libpawl's thread and back takes longer than the round trip.
//
// Fast replies raise a score, and slow ones lower it. The time includes the next turn of the event
// loop, so an application with other work to do stops waiting too. A reply from the background
// includes two thread switches and has a higher limit. With one limit for both, a client that had
// stopped waiting on a slow machine would never start again.
'use strict';
const { performance } = require('node:perf_hooks');

const BUDGET_MS = 1; // the request then continues in the background
const FAST_REPLY_MS = 0.25;
const FAST_BACKGROUND_REPLY_MS = 0.5;
const MIN_SCORE = 4;
const MAX_SCORE = 8;

// The budget would not limit the disk I/O of a file lock.
const NETWORK_URL = /^(redis|redlock|postgres|etcd)[^:/]*:\/\//;

// Counts the requests of all clients, so that at most one waits in each turn of the event loop.
let pending = 0;

class InlinePolicy {
  #enabled;
  #score = 0;
  #startedAt = null;

  constructor(url) {
    this.#enabled = NETWORK_URL.test(url);
  }

  // Returns how many milliseconds a new request may block. finish() must follow.
  start() {
    if (pending++ > 0 || !this.#enabled) return 0;

    this.#startedAt = performance.now();
    return this.#score >= MIN_SCORE ? BUDGET_MS : 0;
  }

  finish() {
    pending--;
    if (this.#startedAt === null) return;

    const limit = this.#score >= MIN_SCORE ? FAST_REPLY_MS : FAST_BACKGROUND_REPLY_MS;
    const fast = performance.now() - this.#startedAt < limit;
    this.#score = fast ? Math.min(this.#score + 1, MAX_SCORE) : Math.max(this.#score - 2, 0);
    this.#startedAt = null;
  }
}

module.exports = { InlinePolicy };
