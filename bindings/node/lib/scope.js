// Detects a callback that waits for its own lock.
//
// AsyncLocalStorage tells each request which callbacks it was started from, and libpawl refuses a
// request that would wait for one of their locks. That is a deadlock only if the callback awaits
// the request. Web Locks programs also queue a request for later, without awaiting it. So a request
// from a callback returns a promise that notices `await`, and keeps waiting until then. It then
// starts again on behalf of the callback that awaits it, which may hold other locks by that time.
'use strict';
const { AsyncLocalStorage } = require('node:async_hooks');

const storage = new AsyncLocalStorage();
let openScopes = 0;

// A timer or task can outlive the callback that started it, and still has that callback's scope.
function innermostOpen(scope) {
  while (scope && !scope.target) scope = scope.parent;
  return scope;
}

const currentScope = () => innermostOpen(storage.getStore());

// Awaits callback() as the holder of `target`.
async function runInScope(target, parent, callback) {
  const scope = { target, parent: innermostOpen(parent) };
  openScopes++;
  try {
    return await storage.run(scope, async () => await callback());
  } finally {
    scope.target = undefined;
    scope.parent = innermostOpen(scope.parent); // callbacks that start each other form a chain

    // Before Node.js 24, an enabled storage adds about 0.4 µs to every await in the process.
    if (--openScopes === 0) storage.disable();
  }
}

// `await` calls then() on a subclass. A catch() alone does not wait for the result.
class ObservedPromise extends Promise {
  then(onFulfilled, onRejected) {
    if (onFulfilled) this.onAwait?.();
    return Object.assign(super.then(onFulfilled, onRejected), { onAwait: this.onAwait });
  }
}

function observeAwait(promise, onAwait) {
  return Object.assign(ObservedPromise.resolve(promise), { onAwait });
}

module.exports = { currentScope, observeAwait, runInScope };
