// Converts locks and grants into the arguments of pawl_fence.h, and tells which seals are strict.
//
// Store.seal serves both the lock option, which is strict, and manual calls, which are repeatable.
// The option marks its grants with the acquisition's seal ID. An application's store may rebuild a
// grant, even with another name, before it calls a built-in store. So while the option seals a token,
// an unmarked seal of that token is strict too. Tokens start from a clock in microseconds, which makes
// a chance match unlikely. Such a match could only refuse a repeated seal.
'use strict';
const { isGeneratorObject } = require('node:util').types;
const { InvalidArgumentError, aboutLock } = require('./errors.js');
const { Lock } = require('./lock.js');
const validate = require('./validate.js');

const UNKNOWN_BACKEND = 'unknown'; // PAWL_UNKNOWN_BACKEND
const SEAL_ID = Symbol.for('pawl.sealId'); // a store may come from another copy of this package
const sealing = new Set();

function refuseShared(name, mode) {
  if (mode !== 'shared') return;
  const message =
    'a shared lock cannot seal or fence, because its holders would refuse each other; ' +
    "to write, omit `mode: 'shared'`";
  throw aboutLock(new InvalidArgumentError(message), name);
}

// Returns [name, token, backend] for each name of the lock. They are sorted, so that two holders
// cannot deadlock on the fences of one set.
function grantsOf(lock) {
  refuseShared(lock?.name, lock?.mode);
  const grants = lock instanceof Lock ? lock.grants : [lock];
  // Two paths of one file have the same grant.
  const byName = new Map(grants.map((grant) => [grant?.name, validate.grant(grant)]));
  return [...byName.values()].sort(([a], [b]) => (a < b ? -1 : 1));
}

// `false` or a count of 0 looks like a refusal, and a generator has not run.
function checkResult(result) {
  const isGenerator = isGeneratorObject(result);
  if (result !== false && result !== 0 && result !== 0n && !isGenerator) return;
  throw new TypeError(
    `the store's seal returned ${isGenerator ? 'a generator' : result}; it must throw a ` +
      'StaleTokenError to refuse a token, and otherwise return nothing',
  );
}

async function sealStrictly(store, [name, token, backend], sealId) {
  const grant = { name, token, backend, [SEAL_ID]: sealId };
  sealing.add(grant);
  try {
    checkResult(await store.seal(grant));
  } finally {
    sealing.delete(grant);
  }
}

// Returns undefined for a repeatable seal, and 0 for a strict one without an ID.
function sealIdOf(lock) {
  const isSame = ({ token }) => token === Number(lock.token);
  return lock[SEAL_ID] ?? ([...sealing].some(isSame) ? 0 : undefined);
}

function grantFromEnv(name) {
  if (name !== undefined) validate.text(name, 'the lock name');

  function read(variable) {
    if (process.env[variable]) return process.env[variable];
    const command = name === undefined ? '`pawl run`' : 'a `pawl run` that holds this lock';
    const message = `${variable} is not set; start this program with ${command}`;
    throw aboutLock(new InvalidArgumentError(message), name);
  }

  for (let position = 1; ; position++) {
    const suffix = position === 1 ? '' : `_${position}`;
    const held = read(`PAWL_NAME${suffix}`);
    if (name !== undefined && name !== held) continue;

    const grant = { name: held, token: read(`PAWL_TOKEN${suffix}`), backend: read('PAWL_BACKEND') };
    const [, token] = validate.grant(grant);
    return { ...grant, token };
  }
}

module.exports = { UNKNOWN_BACKEND, grantFromEnv, grantsOf, refuseShared, sealIdOf, sealStrictly };
