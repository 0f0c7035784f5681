// Calls pawl's SQL functions on the application's node-postgres connection.
'use strict';
const errors = require('./errors.js');
const validate = require('./validate.js');

const REFUSALS = {
  PW001: errors.StaleTokenError,
  PW002: errors.WrongLockError,
  PW003: errors.BadTokenError,
  PW004: errors.BadTokenError,
};
const SQLSTATES = {
  ...REFUSALS,
  PW005: errors.UnsafeError,
  PW006: errors.UnsafeError,
  PW007: errors.InvalidArgumentError,
  PW008: errors.UnsafeError,
  PW009: errors.UnsafeError,
  PW010: errors.TimeoutError,
  22023: errors.InvalidArgumentError,
  42501: errors.DeniedError,
  '40P01': errors.BusyError,
  '55P03': errors.TimeoutError,
};
const NO_TRANSACTION = '25P01';
const NO_SCHEMA = '3F000';

// The settings supply the token to the triggers of protected tables.
const FENCE = `SELECT pawl.guard($1, $2, $3::bigint, $4),
  pg_catalog.set_config('pawl.lock', $2, true),
  pg_catalog.set_config('pawl.token', $3::bigint::text, true),
  pg_catalog.set_config('pawl.writer', coalesce($4, ''), true)`;

const LOCK_OPTIONS = { mode: validate.mode, timeout: validate.duration, key: validate.text };

function translate(cause, classes) {
  const ErrorClass = classes[cause?.code];
  return ErrorClass ? new ErrorClass(cause.message, { cause }) : cause;
}

function isPool(db) {
  return typeof db?.totalCount === 'number';
}

async function query(db, sql, values) {
  if (typeof db?.query !== 'function' || isPool(db)) {
    throw new errors.InvalidArgumentError('expected one connection; get it from pool.connect()');
  }

  try {
    return await db.query(sql, values);
  } catch (cause) {
    if (cause.code === NO_TRANSACTION) {
      const message = 'a fence protects nothing in autocommit mode; run BEGIN first';
      throw new errors.InvalidArgumentError(message, { cause });
    }
    if (cause.code === NO_SCHEMA) {
      throw new errors.UnsafeError(`${cause.message}; run \`pawl init URL\``, { cause });
    }
    throw translate(cause, SQLSTATES);
  }
}

function fenceValues(resource, lock, options = {}) {
  validate.grant(lock);
  validate.text(resource, 'the resource');
  validate.options(options, { writer: validate.text });
  return [resource, lock.name, lock.token, options.writer ?? null];
}

async function fence(db, resource, lock, options) {
  const values = fenceValues(resource, lock, options);

  // The server refuses a savepoint outside a transaction block.
  await query(db, 'SAVEPOINT pawl_fence; RELEASE pawl_fence');
  await query(db, FENCE, values);
}

async function commit(db) {
  const { command } = await db.query('COMMIT');
  if (command !== 'COMMIT') {
    throw new errors.InvalidArgumentError(
      'the transaction was rolled back, because the callback ignored a failed statement',
    );
  }
}

// Work can outlast the callback, for example if one branch of Promise.all fails. Its statements
// would run after the transaction, without the fence.
async function lend(db, callback) {
  let ended = false;
  function checkedQuery(...args) {
    if (ended) throw new errors.InvalidArgumentError('the fenced transaction has already ended');
    return db.query(...args);
  }

  const loan = new Proxy(db, { get: (_, key) => (key === 'query' ? checkedQuery : db[key]) });
  try {
    return validate.finished(await callback(loan));
  } finally {
    ended = true;
  }
}

async function fencedTransaction(pool, resource, lock, callback, options) {
  const values = fenceValues(resource, lock, options);
  validate.callback(callback, 'the callback');
  if (!isPool(pool)) {
    throw new errors.InvalidArgumentError('expected a pg.Pool; use fence() with one connection');
  }

  // Without a listener, a connection failure would end the process.
  const db = await pool.connect();
  let broken = false;
  const markBroken = () => {
    broken = true;
  };
  db.on('error', markBroken);

  try {
    await db.query('BEGIN');
    await query(db, FENCE, values);
    const result = await lend(db, callback);
    await commit(db);
    return result;
  } catch (error) {
    await db.query('ROLLBACK').catch(markBroken);
    throw translate(error, REFUSALS);
  } finally {
    db.release(broken);
    db.off('error', markBroken);
  }
}

async function transactionLock(db, name, options = {}) {
  validate.text(name, 'the lock name');
  validate.options(options, LOCK_OPTIONS);
  const { mode, timeout = Infinity, key = 'hashtextextended' } = options;

  // try_lock leaves the transaction usable after a timeout.
  const wait = timeout === Infinity ? null : `${Math.ceil(timeout)} ms`;
  const verb = wait ? 'try_lock' : 'lock';
  const suffix = mode === 'shared' ? '_shared' : '';

  // In binary mode, node-postgres corrupts a bigint.
  const sql = `SELECT pawl.${verb}${suffix}($1, $2, $3)::text AS token`;
  const { rows } = await query(db, sql, [name, wait, key]);

  if (rows[0].token !== null) return { name, token: Number(rows[0].token) };
  if (timeout === 0) throw new errors.BusyError(`another session holds the lock "${name}"`);
  throw new errors.TimeoutError(`the lock "${name}" did not become free within ${wait}`);
}

module.exports = { fence, fencedTransaction, transactionLock };
