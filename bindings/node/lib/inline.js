// Decides when a request waits for its reply in the calling thread. With a server on the same host,
// passing a lone request to libpawl's thread and back takes longer than the round trip.
'use strict';
const { performance } = require('node:perf_hooks');

const BUDGET_MS = 1; // the request then continues in the background
const FAST_REPLY_MS = 0.25;
const MIN_FAST_REPLIES = 4;

// The budget would not limit the disk I/O of a file lock.
const NETWORK_URL = /^(redis|redlock|postgres|etcd)[^:/]*:\/\//;

// Counts the requests of all clients, so that at most one waits in each turn of the event loop.
let pending = 0;

class InlinePolicy {
  #enabled;
  #fastReplies = 0;
  #startedAt = null;

  constructor(url) {
    this.#enabled = NETWORK_URL.test(url);
  }

  // Returns how many milliseconds a new request may block. finish() must follow.
  start() {
    if (pending++ > 0 || !this.#enabled) return 0;

    this.#startedAt = performance.now();
    return this.#fastReplies >= MIN_FAST_REPLIES ? BUDGET_MS : 0;
  }

  finish() {
    pending--;
    if (this.#startedAt === null) return;

    const fast = performance.now() - this.#startedAt < FAST_REPLY_MS;
    this.#fastReplies = fast ? this.#fastReplies + 1 : 0;
    this.#startedAt = null;
  }
}

module.exports = { InlinePolicy };
