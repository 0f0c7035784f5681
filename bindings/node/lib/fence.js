// Fences the application's own data. libpawl writes the statements and recognizes their errors. The
// application's `run` function sends each statement with its own library.
//
// A refusal arrives only through what `run` returns or throws, so this file must not let one pass
// unseen. It awaits every result, which also starts the lazy queries of Prisma, Drizzle and Knex,
// and it needs evidence that a statement has run: a database's result, or an expected error.
//
// Some SQLite drivers are synchronous, and commit as soon as the transaction's callback returns. A
// rejected promise would come too late for them. So the steps of each call are a generator, which
// yields statements, and which stays synchronous until `run` returns a promise.
'use strict';
const { fileURLToPath } = require('node:url');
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

const PROBE = ' /* probe */'; // PAWL_PROBE
const IN_TRANSACTION = 1; // MySQL's SERVER_STATUS_IN_TRANS

const isThenable = (value) => typeof value?.then === 'function';

function missingResult() {
  return new InvalidArgumentError(
    '`run` must execute the statement and return its result (rows or a count), or a refusal would ' +
      'go unnoticed; add `return`, call `execute` on a query, and use the promise API',
  );
}

// Anything else may be a query that has only been built.
const isResult = (value) =>
  typeof value === 'number' || Array.isArray(value) || !!value?.rows || value?.affectedRows >= 0;

// Runs the statements that `steps` yields, from `step` on, and gives it their results and errors.
// SQLite's drivers return all kinds of results, so an expected error is the evidence there.
function drive(steps, run, isSqlite, step = steps.next()) {
  if (step.done) return undefined;

  const fail = (error) => drive(steps, run, isSqlite, steps.throw(error));
  const resume = (result) =>
    isSqlite || isResult(result)
      ? drive(steps, run, isSqlite, steps.next(result))
      : fail(missingResult());

  let result;
  try {
    result = run(step.value);
  } catch (error) {
    return fail(error);
  }

  if (isThenable(result)) return Promise.resolve(result).then(resume, fail);
  return isSqlite ? resume(result) : fail(missingResult());
}

// `await` calls `then` on a subclass of Promise.
class Watched extends Promise {
  then(...handlers) {
    this.isAwaited = true;
    return super.then(...handlers);
  }
}

// A caller that forgets `await` writes beside the fence. So the call fails, with a current token
// too, if nothing waits for it when the event loop turns. By default that ends the process.
function requireAwait(pending) {
  if (!pending) return undefined;

  const watched = new Watched((resolve, reject) => {
    const turn = new Promise(setImmediate).then(() => {
      if (!watched.isAwaited) throw new InvalidArgumentError('a fence was called without `await`');
    });
    turn.catch(reject);
    pending.then((result) => resolve(watched.isAwaited ? result : turn.then(() => result)), reject);
  });
  return watched;
}

function execute(dialect, run, steps) {
  function start() {
    validate.text(dialect, 'the dialect');
    validate.callback(run, 'run');
    return drive(steps, run, dialect === 'sqlite');
  }
  return dialect === 'sqlite' ? start() : new Promise((resolve) => resolve(start()));
}

// Returns whether the statement fails with this text.
function* failsWith(statement, text) {
  try {
    yield statement;
    return false;
  } catch (error) {
    if (messages(unwrap(error)).includes(text)) return true;
    throw error;
  }
}

function* requireSqliteErrors() {
  const hasRun = yield* failsWith("SELECT json_extract('0', 'pawl_' || 'ran')", 'pawl_ran');
  if (!hasRun) throw missingResult();
}

// SQLite has no statement that fails only in autocommit mode, but BEGIN does the opposite.
function* requireSqliteTransaction() {
  yield* requireSqliteErrors();
  if (yield* failsWith('BEGIN', 'within a transaction')) return;

  try {
    yield 'COMMIT';
  } catch {
    // A pool may have ended the transaction already.
  }
  throw new InvalidArgumentError(
    'no transaction is open, so the fence would protect nothing; begin one, and use it in `run`',
  );
}

// MySQL reports its state with each result, but some libraries drop that. The next best test also
// works where the library prepares every statement, which MySQL refuses for a savepoint.
function* isInMysqlTransaction(result) {
  if ([result].flat()[0]?.serverStatus & IN_TRANSACTION) return true;
  return yield* failsWith('SET TRANSACTION READ WRITE', 'transaction is in progress');
}

// Yields the statements for all names, in the order that pawl_fence.h prescribes. `isOpen` receives
// the last result, and tells whether the probes can be skipped.
function* raise(generate, lock, dialect, isOpen) {
  const scripts = grantsOf(lock).map((grant) => [grant[0], generate(dialect, ...grant)]);
  const first = scripts.map(([name, statements]) => [name, statements[0]]);
  const rest = scripts.flatMap(([name, statements]) => statements.slice(1).map((s) => [name, s]));

  let result, skipsProbes;
  for (const [name, statement] of [...first, ...rest]) {
    try {
      if (isOpen && statement.endsWith(PROBE) && (skipsProbes ??= yield* isOpen(result))) continue;
      result = yield statement;
    } catch (error) {
      throw aboutLock(refusal(error) ?? error, name);
    }
  }
}

const isMysql = (dialect) => dialect === 'mysql' || dialect === 'mariadb';

function fence(lock, dialect, run) {
  function* steps() {
    yield* raise(native.fenceSql, lock, dialect, isMysql(dialect) && isInMysqlTransaction);
    if (dialect === 'sqlite') yield* requireSqliteTransaction();
  }
  return requireAwait(execute(dialect, run, steps()));
}

function seal(lock, dialect, run) {
  function* steps() {
    yield* raise(native.sealSql, lock, dialect);
    if (dialect === 'sqlite') yield* requireSqliteErrors();
  }
  return requireAwait(execute(dialect, run, steps()));
}

// These errors are not classified. They can quote the script, which contains the refusals' texts.
function install(dialect, run) {
  function* steps() {
    try {
      for (const statement of native.installSql(dialect)) yield statement;
    } catch (error) {
      // MySQL needs the privilege even if the table exists.
      if (!messages(unwrap(error)).includes('CREATE command denied')) throw error;
      if (yield* failsWith('DO (SELECT uses FROM pawl_fence LIMIT 0)', '')) throw error;
    }
  }
  return execute(dialect, run, steps());
}

function installSql(dialect) {
  validate.text(dialect, 'the dialect');
  const terminate = (statement) => `${statement.trimEnd().replace(/;$/, '')};\n`;
  return native.installSql(dialect).map(terminate).join('');
}

async function evaluate(lock, script, keys, args, run) {
  validate.text(script, 'the script');
  validate.array(keys, 'the keys');
  validate.array(args, 'the arguments');
  validate.callback(run, 'run');

  // A script cannot write without its fence, but only a known reply shows that a seal has run.
  const isSeal = script === '';
  if (isSeal) script = 'return 1';
  for (const grant of grantsOf(lock)) {
    const [wrapped, key, argument] = native.fenceLua(script, ...grant);
    [script, keys, args] = [wrapped, [...keys, key], [...args, argument]];
  }

  try {
    const pending = run(script, keys, args);
    const reply = isThenable(pending) ? await pending : undefined;
    if (reply === undefined || (isSeal && String(reply) !== '1')) throw missingResult();
    return reply;
  } catch (error) {
    throw aboutLock(refusal(error) ?? error, lock.name);
  }
}

function fenceScript(lock, script, keys, args, run) {
  const pending = evaluate(lock, script, keys, args, run);
  return script === '' ? requireAwait(pending) : pending;
}

const SEAL_OPTIONS = { timeout: validate.duration, writer: validate.text };
const REPLACE_OPTIONS = { ...SEAL_OPTIONS, strict: validate.flag };
const MAX_THREADS = 16;

// Another thread uses the path, possibly after a chdir. path.resolve would misread `link/..`.
function absolute(path, description) {
  if (path instanceof URL) return fileURLToPath(path);
  validate.text(path, description);
  return path === '' || path.startsWith('/') ? path : `${process.cwd()}/${path}`;
}

// Each call occupies a thread, so further calls wait here.
let threads = 0;
const waiting = [];

async function fenceDirectory(draft, path, grant, { timeout, writer, strict }) {
  if (threads < MAX_THREADS) threads++;
  else await new Promise((resolve) => waiting.push(resolve));

  try {
    await native.fenceDirectory({}, draft, path, ...grant, timeout, writer, strict);
  } catch (error) {
    throw aboutLock(error, grant[0]);
  } finally {
    if (waiting.length > 0) waiting.shift()();
    else threads--;
  }
}

async function fencedReplace(lock, draft, path, options = {}) {
  validate.options(options, REPLACE_OPTIONS);
  const [grant, ...others] = grantsOf(lock);
  if (others.length > 0) {
    throw new InvalidArgumentError('one lock name protects a file; pass one of `lock.grants`');
  }
  await fenceDirectory(absolute(draft, 'the draft'), absolute(path, 'the path'), grant, options);
}

function sealDirectory(lock, directory, options = {}) {
  async function sealAll() {
    validate.options(options, SEAL_OPTIONS);
    const path = absolute(directory, 'the directory');
    for (const grant of grantsOf(lock)) await fenceDirectory(undefined, path, grant, options);
  }
  return requireAwait(sealAll());
}

module.exports = {
  fence,
  fenceScript,
  fencedReplace,
  install,
  installSql,
  refusal,
  seal,
  sealDirectory,
};
