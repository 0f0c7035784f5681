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
const { setImmediate } = require('node:timers'); // an application's tests may replace the global
const { isNativeError } = require('node:util').types;
const { InvalidArgumentError, PawlError, aboutLock } = require('./errors.js');
const { grantsOf, sealIdOf } = require('./grant.js');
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

function classify(error) {
  const errors = unwrap(error);
  const known = errors.findLast((inner) => inner instanceof PawlError);
  if (known) return known;

  // A C string would end at a NUL.
  const typed = native.classify(messages(errors).replaceAll('\0', ' '));
  if (typed) typed.cause = error;
  return typed;
}

const PROBE = ' /* probe */'; // PAWL_PROBE
const IN_TRANSACTION = 1; // MySQL's SERVER_STATUS_IN_TRANS
const MAX_SEAL_ATTEMPTS = 10;

const isThenable = (value) => typeof value?.then === 'function';

function missingResult() {
  return new InvalidArgumentError(
    '`run` must execute the statement and return its result (rows or a count), or a refusal would ' +
      'go unnoticed; add `return`, call `execute` on a query, and use the promise API',
  );
}

function missingTransaction() {
  return new InvalidArgumentError(
    'no transaction is open, so the fence would protect nothing; pass one to `fence`, and use ' +
      'it in `run`, as in (s, tx = db) => tx.query(s)',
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
  const start = () => drive(steps, run, dialect === 'sqlite');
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
  throw missingTransaction();
}

// MySQL reports its state with each result, but some libraries drop that. The next best test also
// works where the library prepares every statement, which MySQL refuses for a savepoint.
function* isInMysqlTransaction(result) {
  if ([result].flat()[0]?.serverStatus & IN_TRANSACTION) return true;
  return yield* failsWith('SET TRANSACTION READ WRITE', 'transaction is in progress');
}

// Runs steps(grant) for each name of the lock, and gives a refusal its type.
function* forEachGrant(lock, steps) {
  for (const grant of grantsOf(lock)) {
    try {
      yield* steps(grant);
    } catch (error) {
      throw aboutLock(classify(error) ?? error, grant[0]);
    }
  }
}

function fence(lock, dialect, run) {
  const isMysql = dialect === 'mysql' || dialect === 'mariadb';
  let result, isOpen;

  function* check(grant) {
    for (const statement of native.fenceSql(dialect, ...grant)) {
      const isOptional = isMysql && statement.endsWith(PROBE);
      if (isOptional && (isOpen ??= yield* isInMysqlTransaction(result))) continue;

      if (!isOptional) result = yield statement;
      else if (yield* failsWith(statement, 'prepared statement protocol'))
        throw missingTransaction();
    }
  }

  function* steps() {
    yield* forEachGrant(lock, check);
    if (dialect === 'sqlite') yield* requireSqliteTransaction();
  }
  return requireAwait(execute(dialect, run, steps()));
}

// Prisma has codes of its own, and quotes the SQLSTATE in its message.
const isSerializationFailure = ({ code, message }) =>
  code === '40001' || message.includes('`40001`');

// Repeats only the statement that failed, because a strict seal that has committed refuses itself.
function* retrySerialization(statement) {
  for (let attempt = 1; ; attempt++) {
    try {
      return yield statement;
    } catch (error) {
      if (attempt === MAX_SEAL_ATTEMPTS || !unwrap(error).some(isSerializationFailure)) throw error;
    }
  }
}

function seal(lock, dialect, run) {
  function* raise(grant, sealId) {
    for (const statement of native.sealSql(dialect, ...grant, sealId)) {
      // MySQL's 40001 ends an open transaction. A retry would pass the probe, and hide that rollback.
      if (dialect === 'postgresql') yield* retrySerialization(statement);
      else yield statement;
    }
  }

  function* steps() {
    yield* forEachGrant(lock, (grant) => raise(grant, sealIdOf(lock)));
    if (dialect === 'sqlite') yield* requireSqliteErrors();
  }
  return requireAwait(execute(dialect, run, steps()));
}

// These errors are not classified. They can quote the script, which contains the refusals' texts.
function install(dialect, run) {
  function* steps() {
    const statements = native.installSql(dialect);
    try {
      for (const statement of statements) yield statement;
    } catch (error) {
      // MySQL needs the privilege even if the tables exist.
      if (!messages(unwrap(error)).includes('CREATE command denied')) throw error;
      const probe = statements.find((statement) => statement.endsWith(PROBE));
      if (yield* failsWith(probe, '')) throw error;
    }
  }
  return execute(dialect, run, steps());
}

function sqlStore(dialect, run) {
  validate.dialect(dialect, 'the dialect');
  validate.callback(run, 'run');
  return {
    install: () => install(dialect, run),
    seal: (lock) => seal(lock, dialect, run),
    fence: (lock, tx) => fence(lock, dialect, (statement) => run(statement, tx)),
  };
}

function installSql(dialect) {
  validate.dialect(dialect, 'the dialect');
  const terminate = (statement) => `${statement.trimEnd().replace(/;$/, '')};\n`;
  return native.installSql(dialect).map(terminate).join('');
}

async function evaluate(name, script, keys, args, run) {
  try {
    const pending = run(script, keys, args);
    const reply = isThenable(pending) ? await pending : undefined;
    if (reply === undefined) throw missingResult();
    return reply;
  } catch (error) {
    throw aboutLock(classify(error) ?? error, name);
  }
}

async function fencedEval(lock, script, keys, args, run) {
  validate.text(script, 'the script');
  validate.array(keys, 'the keys');
  validate.array(args, 'the arguments');
  validate.callback(run, 'run');

  for (const grant of grantsOf(lock)) {
    const [wrapped, key, argument] = native.fenceLua(script, ...grant);
    [script, keys, args] = [wrapped, [...keys, key], [...args, argument]];
  }
  return await evaluate(lock.name, script, keys, args, run);
}

function redisStore(run) {
  validate.callback(run, 'run');

  async function raise(lock) {
    for (const grant of grantsOf(lock)) {
      const [script, key, argument] = native.sealLua(...grant, sealIdOf(lock));
      const reply = await evaluate(grant[0], script, [key], [argument], run);

      // Only the known reply shows that the script has run, and is not queued.
      if (String(reply) !== '1') throw aboutLock(missingResult(), grant[0]);
    }
  }
  return { seal: (lock) => requireAwait(raise(lock)) };
}

module.exports = {
  fencedEval,
  installSql,
  redisStore,
  classify,
  requireAwait,
  sqlStore,
};
