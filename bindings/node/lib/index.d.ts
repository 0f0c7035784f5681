/// <reference lib="esnext.disposable" />

/**
 * Distributed locks with fencing tokens. All durations are in milliseconds. Any call that contacts
 * the service can reject with an UnreachableError, a DeniedError or an UnsafeError. An argument of
 * the wrong type and an unknown option cause a TypeError.
 * @module pawl-lock
 */

/**
 * A name of 1 to 512 bytes of UTF-8, or up to 256 names to acquire together without deadlock. A
 * repeated name counts once. With the URL `file:`, a name that starts with `/`, `./` or `../` locks
 * that file.
 */
export type LockName = string | readonly string[];
export type LockMode = 'exclusive' | 'shared';

/**
 * Returns the current password, within 5 s. It replaces the password of the URL. A client calls
 * it when it is created, every minute and after a denial. The denied request is then repeated.
 * Until the first answer, an error of the
 * callback is the `cause` of an UnreachableError. A client logs later errors.
 */
export type PasswordCallback = () => string | PromiseLike<string>;

/** `console`, pino and winston all fit. Each method receives one line of text. */
export interface Logger {
  warn(message: string): unknown;
  info?(message: string): unknown;
  debug?(message: string): unknown;
}

export type LostReason = 'expired' | 'revoked' | 'session' | 'max_hold' | 'closed';

/** The diagnostics channel `pawl` publishes these events for all clients. */
export interface LockEvent {
  /** The log level is debug for `granted` and `released`, info for `recovered`, or else warn. */
  type: 'granted' | 'released' | 'lost' | 'degraded' | 'recovered' | 'renewal_late' | 'warning';
  /** The lock's name, or the first name of a set. */
  name: string;
  token: number | undefined;
  reason: LostReason | undefined;
  message: string;
}

export interface ClientOptions {
  /** How long a lock outlives a dead holder, from 100 ms to 24 h. The default is 15 s. */
  ttl?: number | undefined;
  /** A lock counts as lost this long before its lease expires. The maximum is half the TTL. */
  margin?: number | undefined;
  /** Text that `query` and `pawl who` show. */
  label?: string | undefined;
  /** Limits acquisitions in progress, including waiting ones. The default is 131072. */
  maxPending?: number | undefined;
  /** Refuses backends that can reassign the lock of a paused holder, unless `fenced` is set. */
  forCorrectness?: boolean | undefined;
  /** States that a fence checks the tokens. */
  fenced?: boolean | undefined;
  password?: PasswordCallback | undefined;
  /** The default prints warnings with `console.warn`. null turns logging off. */
  logger?: Logger | null | undefined;
  /**
   * Receives each event, for tracing. Grants, releases and losses arrive in the asynchronous
   * context of the caller. Errors of this function are logged.
   */
  onEvent?: ((event: LockEvent) => unknown) | undefined;
}

export interface LockOptions {
  /**
   * The stores that the holder writes to. They are sealed in this order before the caller gets the
   * lock, and then refuse earlier holders. Of two grants with one token only one passes, so name a
   * database only once. A shared lock cannot seal.
   *
   * A seal waits for the open transactions of earlier holders. `signal` limits that wait, but
   * `timeout` does not. If a seal fails, the lock is released, which spends a `ticket`, and the call
   * rejects with the error of {@link Store.seal}.
   */
  seal?: Store | readonly Store[] | undefined;
  /** Shared holders exclude only exclusive ones. The default is `exclusive`. */
  mode?: LockMode | undefined;
  /** Yields null instead of waiting if the lock is busy. */
  ifAvailable?: boolean | undefined;
  /**
   * Limits the wait, which then fails with a TimeoutError, or a BusyError for 0. A silent service
   * still has 5 s to reply. For a strict limit, pass `AbortSignal.timeout()` as `signal`.
   */
  timeout?: number | undefined;
  /**
   * Cancels the wait for the lock and its seals, which then fails with `signal.reason`. A store may
   * still finish a seal that it has begun. The signal has no effect once the caller has the lock.
   */
  signal?: AbortSignal | undefined;
  /** Replaces the client's TTL. PostgreSQL without lease=on accepts that only with `fixed`. */
  ttl?: number | undefined;
  /** After this time the lock is reported lost and released, even if the event loop hangs. */
  maxHold?: number | undefined;
  /** Replaces the client's label. */
  label?: string | undefined;
  /** Makes one exclusive name a semaphore for this many holders, up to 1024. */
  slots?: number | undefined;
  /** Turns automatic renewal off. `ttl` can then be up to 366 days. See {@link Lock.extend}. */
  fixed?: boolean | undefined;
  /** First calls {@link Client.breakLock} with `immediate`. Earlier waiters still go first. */
  steal?: boolean | undefined;
  /**
   * Adopts the lock that {@link Lock.detach} has reserved, at once and with a higher token. A ticket
   * works once, and then fails with an InvalidTicketError.
   */
  ticket?: string | undefined;
}

export type LeadOptions = Omit<LockOptions, 'mode' | 'slots' | 'steal' | 'ifAvailable' | 'ticket'>;

export interface OnceOptions extends Omit<LockOptions, 'mode' | 'slots' | 'steal'> {
  /** Whole seconds that divide 24 h. Periods follow the local clock; see pawl-run(1). */
  period: number;
  /** Whole seconds by which periods begin later. If negative, the call counts as later instead. */
  offset?: number | undefined;
}

export interface ReplyOptions {
  /**
   * How long to wait for the reply. The default, which 0 also selects, is 5 s, plus the time for a
   * slow connection: the URL's `connect_timeout`, or 20 s for the first one.
   */
  timeout?: number | undefined;
}

export interface Period {
  /** The start in RFC 3339 format. Use it as an idempotency key. */
  id: string;
  start: Date;
  end: Date;
}

/** A lock name with a token. It can be sent to another process that writes for the holder. */
export interface Grant {
  readonly name: string;
  /** From 1 to 2^53-1, and higher than all earlier tokens of this name. */
  readonly token: number | bigint | string;
  /**
   * The lock's backend, such as `redis`, or {@link UNKNOWN_BACKEND}. A fence that a server's lock has
   * raised refuses the tokens of `file` and `mem`.
   */
  readonly backend: string;
}

/** The backend of a token that came from elsewhere, such as an HTTP header. */
export const UNKNOWN_BACKEND: 'unknown';

/**
 * Returns the grant of the `pawl run` that started this program. `name` selects a lock of `--also`.
 * @throws {InvalidArgumentError} The environment has no such lock.
 */
export function grantFromEnv(name?: string): Grant & { readonly token: number };

/** A granted lock. Garbage collection does not release a lock that is held. */
export interface Lock extends Grant, AsyncDisposable {
  readonly token: number;
  readonly mode: LockMode;
  /** The semaphore slot, starting at 1, or 0 for a plain lock. Each slot has its own `name`. */
  readonly slot: number;
  /** All names with their tokens, in the order given. `name` and `token` are those of the first. */
  readonly grants: readonly Pick<Lock, 'name' | 'token' | 'backend' | 'mode'>[];
  /** Aborts with a LockLostError when the lock is lost. A successful release does not abort it. */
  readonly signal: AbortSignal;
  /** Whether the lock is held. Does no I/O, and is current even while the event loop is blocked. */
  readonly held: boolean;
  /** The time until the lease expires unless it is renewed. Infinity if there is no lease. */
  readonly remaining: number;

  /** Throws a LockLostError unless the lock is `held`. */
  check(): void;

  /** Like `check`, but asks the service, one call at a time. This does not replace a fence. */
  verify(options?: ReplyOptions): Promise<void>;

  /** Makes a `fixed` lease end `ttl` from now, unless it already ends later. */
  extend(ttl: number): Promise<void>;

  /**
   * Releases the lock. Further calls wait for the first one and do not fail. If the service does
   * not confirm the release within 5 s, that is only logged, and the lock expires within its TTL.
   * @throws {LockLostError} The lock had been lost, so the work may not have been exclusive.
   */
  release(): Promise<void>;

  /**
   * Gives up a `fixed` lease, but keeps others out for `delay`. On `file:` and
   * PostgreSQL without lease=on, a
   * fixed lease and this delay end early if the client closes. Other services outlast the client.
   * If the delay is refused, the lock is released without one, and the call rejects.
   */
  releaseAfter(delay: number): Promise<void>;

  /**
   * Ends this hold, keeps the lock reserved for `ttl`, and returns a ticket for one caller in any
   * process. See {@link LockOptions.ticket}. A later release does nothing.
   * @throws {UnsupportedError} The backend is `file:`, Redlock or PostgreSQL without lease=on,
   * or the lock is shared,
   *   a set or a slot. It is still held, as it is after an InvalidArgumentError.
   * @throws {UnreachableError} There is no ticket, and the lock is released.
   */
  detach(ttl: number): Promise<string>;

  /** Like `release`, but reports a loss even if an earlier call has reported it. */
  [Symbol.asyncDispose](): Promise<void>;
}

/** A holder or waiter. Fields that the backend does not know are absent. */
export interface LockInfo {
  name?: string;
  mode: LockMode;
  label?: string;
  host?: string;
  user?: string;
  command?: string;
  pid?: number;
  token?: number;
  since?: Date;
  remaining?: number;
  /** The position in the queue, starting at 1. A pending entry without one is a delayed break. */
  position?: number;
  /** The lock is held for a ticket, and the entry describes who detached it. */
  detached?: true;
}

/** The connections to one lock service. Create one per URL and thread, for any number of locks. */
export class Client implements AsyncDisposable {
  /** `url` is described in pawl-url(7). The client connects on first use. */
  constructor(url: string, options?: ClientOptions);

  /**
   * Acquires a lock, awaits `callback`, releases the lock and returns the result. Rejects with the
   * callback's error, or else with a LockLostError after a loss. Any other error of pawl means that
   * the callback has not run. A result that is a generator is refused, because its body would run
   * after the release.
   *
   * Locks are not reentrant. A callback that awaits its own lock waits until the `timeout`, and
   * pawl logs a warning after 10 s.
   */
  request<T>(name: LockName, callback: (lock: Lock) => T): Promise<Awaited<T>>;
  request<T>(
    name: LockName,
    options: LockOptions & { ifAvailable?: false | undefined },
    callback: (lock: Lock) => T,
  ): Promise<Awaited<T>>;
  request<T>(
    name: LockName,
    options: LockOptions,
    callback: (lock: Lock | null) => T,
  ): Promise<Awaited<T>>;

  /** Acquires a lock. Release it with `await using` or {@link Lock.release}. */
  acquire(
    name: LockName,
    options?: LockOptions & { ifAvailable?: false | undefined },
  ): Promise<Lock>;
  acquire(name: LockName, options: LockOptions): Promise<Lock | null>;

  /**
   * Like `request`, but skips `callback` if a holder has completed it in this period, or if
   * `ifAvailable` finds the lock busy. If `callback` fails or crashes, the next caller repeats it.
   * If `callback` succeeds but its period cannot be recorded, that is only logged. A call that
   * skips `callback` seals nothing.
   * @throws {TimeoutError} The lock stayed busy for `timeout` or for one period.
   * @throws {SkippedError} This call began more than a period ago, or a later period is done.
   * @throws {UnsupportedError} The backend is Redlock.
   */
  once<T>(
    name: LockName,
    options: OnceOptions,
    callback: (lock: Lock, period: Period) => T,
  ): Promise<{ ran: true; value: Awaited<T> } | { ran: false }>;

  /**
   * Runs `callback` while this client is the leader, which is the holder of the lock `name`. After
   * a loss, `lock.signal` aborts. When `callback` has ended, the client campaigns again. After a
   * loss, an outage or a timeout, it first waits for 100 ms to 5 s. `options.signal` cancels the
   * campaign, and also aborts `lock.signal`.
   *
   * Settles like `request` when `callback` ends while it still leads. Rejects after a permanent
   * error such as a DeniedError, and with a ClosedError when the client closes.
   *
   * Each term seals anew. After an error of a store's driver, the client campaigns again, so give the
   * store a pool, which reconnects. A third StaleTokenError in a row for a held lock is permanent.
   */
  lead<T>(name: string, callback: (lock: Lock) => T): Promise<Awaited<T>>;
  lead<T>(name: string, options: LeadOptions, callback: (lock: Lock) => T): Promise<Awaited<T>>;

  /** Returns the holder of `name`, or null. */
  leader(name: string, options?: ReplyOptions): Promise<LockInfo | null>;

  /**
   * Yields the current {@link leader} and each change. It polls every `interval` (default 1 s), so
   * it can miss a shorter term. It continues after an outage. Throws if `signal` aborts or the
   * client closes.
   */
  watchLeader(
    name: string,
    options?: { interval?: number | undefined; signal?: AbortSignal | undefined },
  ): AsyncGenerator<LockInfo | null, void>;

  /**
   * Revokes a lock and describes its old holder. Returns null if the lock was free. Most backends
   * keep the lock unavailable for the rest of its TTL (`freeIn`), unless `immediate` is set.
   * Without that delay, only a fence stops the old holder's writes. See pawl-break(1).
   * @throws {UnsupportedError} The backend is `file:` or Redlock, or another program has written
   *   the key on Redis or etcd.
   */
  breakLock(
    name: string,
    options?: ReplyOptions & { immediate?: boolean | undefined },
  ): Promise<{ holder: string; token?: number; freeIn: number } | null>;

  /**
   * Lists the holders and waiters of one lock, or of all locks.
   * With `file:`, the list omits flock(1), and other users of a path.
   */
  query(name?: string, options?: ReplyOptions): Promise<{ held: LockInfo[]; pending: LockInfo[] }>;

  /** Checks that the service replies. It is optional, because other calls connect on demand. */
  connect(options?: ReplyOptions): Promise<void>;

  /**
   * Reports held locks lost and releases them, but leaves `fixed` leases to expire. Pending and
   * later calls get a ClosedError.
   */
  close(): Promise<void>;
  [Symbol.asyncDispose](): Promise<void>;
}

/** Data with a fence. Pass it as {@link LockOptions.seal}. One store serves any number of locks. */
export interface Store<Result = unknown> {
  /**
   * Raises the fence of each name of `lock`, so that earlier holders are refused from now on.
   *
   * Call it yourself only for a token from elsewhere, or for a store that you choose under the lock.
   * Read from the store afterwards. Such a call can be repeated, so it cannot tell two grants with
   * one token apart.
   * Its promise is rejected if nothing awaits it.
   *
   * The lock option calls and awaits it for each name, in sorted order. Your own store can pass
   * `lock` on to a built-in one. It must throw to refuse a token, and a result of `false` or 0
   * causes a TypeError. Errors other than refusals are those of the store's library.
   * @throws {StaleTokenError} Another holder has raised the fence.
   * @throws {WrongLockError} The lock is local, but a server's lock has raised the fence.
   * @throws {InvalidArgumentError} The lock is shared, or the store's `run` is in a transaction.
   * @throws {UnsafeError} {@link SqlStore.install} has not run.
   */
  seal(lock: Grant): Result;
}

export interface SealOptions {
  /** How long to wait for other writers. The default is 10 s. */
  timeout?: number | undefined;
  /** The name that refusals show. The default describes this process. */
  writer?: string | undefined;
}

export interface ReplaceOptions extends SealOptions {
  /** Refuses a token that has already replaced a file. */
  singleUse?: boolean | undefined;
}

/** A path, or a `file:` URL. */
export type Path = string | { href: string; protocol: string };

/** Returns the store for an existing directory and its subdirectories. */
export function directoryStore(directory: Path, options?: SealOptions): Store<Promise<void>>;

/**
 * Replaces the file `path` with `content`. Readers and a crash see the old content or the new. An
 * existing file keeps its mode and ACL. For a set of names, pass one of `lock.grants`.
 *
 * A stream can have any size, and its strings are written as UTF-8. If it fails or is destroyed, the
 * call rejects, and the file is unchanged. For an empty file, pass `Buffer.alloc(0)`.
 * A call that stops in the middle of a stream ends that stream, so a retry must open it again.
 * @throws {StaleTokenError} A later holder has raised the fence.
 * @throws {InvalidArgumentError} The lock has not sealed the file's directory or an enclosing one,
 *   or a stream yields no bytes.
 */
export function fencedReplace(
  lock: Grant,
  content: Uint8Array | AsyncIterable<Uint8Array | string>,
  path: Path,
  options?: ReplaceOptions,
): Promise<void>;

export type Dialect = 'postgresql' | 'mysql' | 'mariadb' | 'sqlite';

/**
 * Executes one statement, which has no placeholders, and returns the library's result. That is a
 * count, an array, or an object with `rows` or `affectedRows`. Anything else may be a query that
 * has not run, and is refused with an InvalidArgumentError.
 *
 * `tx` is the transaction that was passed to {@link SqlStore.fence}. Without `tx`, the statement must
 * run outside of a transaction, as on a pool.
 */
export type Run<Tx = any, T = PromiseLike<unknown>> = (statement: string, tx?: Tx) => T;

/** A call on SQLite is synchronous if `run`, which returns `T`, is. */
export type Done<T> = T extends PromiseLike<unknown> ? Promise<void> : void;

/** A SQL database. `Tx` is the type of its library's transactions. */
export interface SqlStore<Tx = any, Result = Promise<void>> extends Store<Result> {
  /**
   * Checks the fence of each name of `lock`. Call it first in each transaction that writes, and roll
   * back if it fails. A later holder waits until the transaction ends. Errors other than refusals are
   * those of the library. The promise is rejected if nothing awaits it.
   * @param tx Passed on to `run`. Omit it if the store has only one connection, as with better-sqlite3.
   * @throws {StaleTokenError} A later holder has raised the fence.
   * @throws {WrongLockError} The lock is local, but a server's lock has raised the fence.
   * @throws {InvalidArgumentError} The lock has not sealed the database, the transaction's snapshot
   *   is older than the seal, or `run` is outside of a transaction, for example on a pool.
   * @throws {UnsafeError} {@link SqlStore.install} has not run, or the table has another shape.
   */
  fence(lock: Grant, tx?: Tx): Result;

  /**
   * Creates or upgrades what fences and locks need. A newer schema is not changed. Once the schema is
   * current, any role that may use both can repeat it. On MySQL, it commits an open transaction.
   */
  install(): Result;
}

/**
 * Returns the store for a database, as in `sqlStore('postgresql', (s, tx = db) => tx.query(s))`.
 * If `run` declares the type of `tx`, {@link SqlStore.fence} accepts only that type.
 */
export function sqlStore<T, Tx = any>(dialect: 'sqlite', run: Run<Tx, T>): SqlStore<Tx, Done<T>>;
export function sqlStore<Tx = any>(dialect: Dialect, run: Run<Tx>): SqlStore<Tx>;

/** Returns the statements of {@link SqlStore.install} as a script for a migration tool. */
export function installSql(dialect: Dialect): string;

/** Sends EVAL to the application's Redis, and returns its reply. */
export type Eval<T = unknown, Argument = string> = (
  script: string,
  keys: string[],
  args: (Argument | string)[],
) => PromiseLike<T>;

/** Returns the store for a Redis server or cluster. */
export function redisStore(run: Eval): Store<Promise<void>>;

/**
 * Runs a Lua script on the application's Redis if the fence there equals the token. In a cluster,
 * `keys` must be in the hash slot of the lock's name, as `items:{7}` is for the lock `order:{7}`.
 * `run` must not retry, or the script can run twice. The README shows the options for ioredis.
 * @throws {StaleTokenError} A later holder has raised the fence. The script did not run.
 * @throws {InvalidArgumentError} The lock has not sealed this Redis, or Redis has lost the fence.
 * @throws {WrongLockError} The lock is local, but a server's lock has raised the fence.
 */
export function fencedEval<T, Argument = string>(
  lock: Grant,
  script: string,
  keys: readonly string[],
  args: readonly Argument[],
  run: Eval<T, Argument>,
): Promise<T>;

/**
 * Returns the PawlError that `error` is, wraps or describes, or else null. Use it on the errors of
 * your own statements, which a protected table can refuse.
 */
export function classify(error: unknown): PawlError | null;

/** Returns the metrics of all clients in this process, in Prometheus text format. */
export function metrics(): string;

/** Adds those metrics to a prom-client registry, such as its default `register`. */
export function registerMetrics(registry: { registerMetric(metric: never): unknown }): void;

/** The version of the embedded libpawl. */
export const version: string;

/** The base class of pawl's errors. */
export class PawlError extends Error {
  /** The name of the C result code. */
  readonly code:
    | `PAWL_E${'BUSY' | 'TIMEOUT' | 'LOST' | 'UNREACHABLE' | 'DENIED' | 'UNSAFE'}`
    | `PAWL_E${'INVALID' | 'UNSUPPORTED' | 'INTERNAL' | 'OVERLOAD' | 'SKIPPED' | 'CLOSED'}`
    | `PAWL_E${'TICKET' | 'STALE' | 'WRONGLOCK' | 'BADTOKEN'}`;
  /** The lock that the error is about, or the first name of a set. */
  readonly lockName?: string;
  /** For a BusyError: who holds the lock, if that is known. */
  readonly holder?: string;
  /** For a LockLostError: why the lock was lost. It is absent if the lock has been released. */
  readonly reason?: LostReason;
}

/** Another holder has the lock. With a `timeout` other than 0, the class is TimeoutError. */
export class BusyError extends PawlError {
  readonly code: 'PAWL_EBUSY' | 'PAWL_ETIMEOUT';
}

/** The lock or fence stayed busy until the timeout. */
export class TimeoutError extends BusyError {
  readonly code: 'PAWL_ETIMEOUT';
}

/** The lock was lost, or has been released. */
export class LockLostError extends PawlError {
  readonly code: 'PAWL_ELOST';
}

/** The service is down or too slow. The outcome of a write is unknown. */
export class UnreachableError extends PawlError {
  readonly code: 'PAWL_EUNREACHABLE';
}

/** The service or the file system denies access. */
export class DeniedError extends PawlError {
  readonly code: 'PAWL_EDENIED';
}

/** The configuration cannot provide the required guarantee. */
export class UnsafeError extends PawlError {
  readonly code: 'PAWL_EUNSAFE';
}

/** A name, a URL or the value of an option is invalid, or a fence lacks its seal or transaction. */
export class InvalidArgumentError extends PawlError {
  readonly code: 'PAWL_EINVALID';
}

/** The ticket has been used, has expired, or its lock was broken. Nothing has changed. */
export class InvalidTicketError extends PawlError {
  readonly code: 'PAWL_ETICKET';
}

/** The backend lacks the feature. */
export class UnsupportedError extends PawlError {
  readonly code: 'PAWL_EUNSUPPORTED';
}

/** The client already has `maxPending` acquisitions in progress. */
export class OverloadedError extends PawlError {
  readonly code: 'PAWL_EOVERLOAD';
}

/** `once` was too late: it began more than a period ago, or a later period is done. */
export class SkippedError extends PawlError {
  readonly code: 'PAWL_ESKIPPED';
}

/** The client has been closed. */
export class ClosedError extends PawlError {
  readonly code: 'PAWL_ECLOSED';
}

/**
 * Another holder has raised the fence, or `singleUse` forbids a repeat. Roll back. To try again,
 * acquire the lock again and read again.
 */
export class StaleTokenError extends PawlError {
  readonly code: 'PAWL_ESTALE';
}

/** The resource is bound to a different lock, or the fence refuses local locks. */
export class WrongLockError extends PawlError {
  readonly code: 'PAWL_EWRONGLOCK';
}

/** The token is out of range or too far ahead, or a write to a protected table had no fence. */
export class BadTokenError extends PawlError {
  readonly code: 'PAWL_EBADTOKEN';
}

export {}; // only declarations with `export` are public
