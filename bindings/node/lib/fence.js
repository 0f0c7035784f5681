// Fences the application's own data. libpawl writes the statements and recognizes their errors. The
// application's `run` function sends each statement with its own library.
//
// A refusal arrives only through what `run` returns or throws, so this file must not let one pass
// unseen. It awaits every result, which also starts the lazy queries of Prisma, Drizzle and Knex,
// and it refuses a `run` that returns nothing.
//
// Some SQLite drivers are synchronous, and commit as soon as the transaction's callback returns. A
// rejected promise would come too late for them. So the steps of each call are a generator, which
// yields statements, and which stays synchronous until `run` returns a promise.
'use strict';
const { isNativeError } = require('node:util').types;
const { InvalidArgumentError, PawlError, aboutLock } = require('./errors.js');
const { Lock } = require('./lock.js');
const native = require('./native.js');
const validate = require('./validate.js');

// Returns `error` and the errors that it wraps, innermost first. Libraries keep those in properties
// of their own choice, such as `cause`, `original` and `errors`.
function unwrap(error) {
  const found = new Set(typeof error?.message === 'string' ? [error] : []);
  for (const outer of found) {
    const values = Object.getOwnPropertyNames(outer).flatMap((key) => outer[key]);
    for (const value of values) {
      if (value instanceof Error || isNativeError(value)) found.add(value);
    }
  }
  return [...found].reverse();
}

function messages(errors) {
  return errors.map((error) => error.message).join('\n');
}

function refusal(error) {
  const errors = unwrap(error);
  const known = errors.findLast((inner) => inner instanceof PawlError);
  if (known) return known;

  // A C string would end at a NUL.
  const typed = native.classify(messages(errors).replaceAll('\0', ' '));
  if (typed) typed.cause = error;
  return typed;
}

// Returns the arguments for libpawl for each name of the lock. They are sorted, so that two
// transactions cannot deadlock on the fences of one set.
function grantsOf(lock) {
  const grants = lock instanceof Lock ? lock.grants : [lock];
  return grants.map(validate.grant).sort(([a], [b]) => (a < b ? -1 : 1));
}

const isThenable = (value) => typeof value?.then === 'function';

function missingResult() {
  return new InvalidArgumentError(
    "`run` must return the result of the library's call, or a refusal would go unnoticed; " +
      'add `return`, and use the promise API of the library',
  );
}

async function awaitResult(pending) {
  if (!isThenable(pending)) throw missingResult();

  const result = await pending;
  if (result === undefined) throw missingResult();
  return result;
}

// Runs the statements that `steps` yields, from `step` on, and throws their errors into `steps`.
function drive(steps, run, maySync, step = steps.next()) {
  if (step.done) return undefined;

  const resume = () => drive(steps, run, maySync, steps.next());
  const fail = (error) => drive(steps, run, maySync, steps.throw(error));
  let result;
  try {
    result = run(step.value);
  } catch (error) {
    return fail(error);
  }

  if (!maySync || isThenable(result)) return awaitResult(result).then(resume, fail);
  return result === undefined ? fail(missingResult()) : resume();
}

function execute(dialect, run, steps) {
  function start(maySync) {
    validate.text(dialect, 'the dialect');
    validate.callback(run, 'run');
    return drive(steps, run, maySync);
  }
  return dialect === 'sqlite' ? start(true) : new Promise((resolve) => resolve(start(false)));
}

// SQLite has no statement that fails only in autocommit mode, but BEGIN does the opposite.
function* requireSqliteTransaction() {
  try {
    yield 'BEGIN';
  } catch (error) {
    if (messages(unwrap(error)).includes('within a transaction')) return;
    throw error;
  }

  try {
    yield 'COMMIT';
  } catch {
    // A pool may have ended the transaction already.
  }
  throw new InvalidArgumentError(
    'no transaction is open, so the fence would protect nothing; begin one, and use it in `run`',
  );
}

function* raise(generate, lock, dialect) {
  const scripts = grantsOf(lock).map((grant) => [grant[0], generate(dialect, ...grant)]);
  for (const [name, statements] of scripts) {
    try {
      for (const statement of statements) yield statement;
    } catch (error) {
      throw aboutLock(refusal(error) ?? error, name);
    }
  }
}

function fence(lock, dialect, run) {
  function* steps() {
    yield* raise(native.fenceSql, lock, dialect);
    if (dialect === 'sqlite') yield* requireSqliteTransaction();
  }
  return execute(dialect, run, steps());
}

function seal(lock, dialect, run) {
  return execute(dialect, run, raise(native.sealSql, lock, dialect));
}

// These errors are not classified. They can quote the script, which contains the refusals' texts.
function install(dialect, run) {
  function* steps() {
    for (const statement of native.installSql(dialect)) yield statement;
  }
  return execute(dialect, run, steps());
}

function installSql(dialect) {
  validate.text(dialect, 'the dialect');
  const terminate = (statement) => `${statement.trimEnd().replace(/;$/, '')};\n`;
  return native.installSql(dialect).map(terminate).join('');
}

async function fenceScript(lock, script, keys, args, run) {
  validate.text(script, 'the script');
  validate.array(keys, 'the keys');
  validate.array(args, 'the arguments');
  validate.callback(run, 'run');

  for (const grant of grantsOf(lock)) {
    const [wrapped, key, argument] = native.fenceLua(script, ...grant);
    [script, keys, args] = [wrapped, [...keys, key], [...args, argument]];
  }

  try {
    return await awaitResult(run(script, keys, args));
  } catch (error) {
    throw aboutLock(refusal(error) ?? error, lock.name);
  }
}

module.exports = { fence, fenceScript, install, installSql, refusal, seal };
