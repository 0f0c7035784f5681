/// <reference lib="esnext.disposable" />

/**
 * Distributed locks with fencing tokens. All durations are in milliseconds. Any call that contacts
 * the service can reject with an UnreachableError, a DeniedError or an UnsafeError.
 * @module
 */

/** A name of 1 to 512 bytes of UTF-8, or up to 16 names to acquire together without deadlock. */
export type LockName = string | readonly string[];
export type LockMode = 'exclusive' | 'shared';

export interface ClientOptions {
  /** How long a lock outlives a dead holder, from 100 ms to 24 h. The default is 15 s. */
  ttl?: number;
  /** A lock counts as lost this long before its lease expires. The maximum is half the TTL. */
  margin?: number;
  /** Text that `query` and `pawl who` show. */
  label?: string;
  /** Limits acquisitions in progress, including waiting ones. The default is 131072. */
  maxPending?: number;
  /** Refuses backends that can reassign the lock of a paused holder, unless `guarded` is set. */
  forCorrectness?: boolean;
  /** States that a guard checks the tokens. */
  guarded?: boolean;
}

export interface LockOptions {
  /** Shared holders exclude only exclusive ones. The default is `exclusive`. */
  mode?: LockMode;
  /** Yields null instead of waiting if the lock is busy. */
  ifAvailable?: boolean;
  /** Limits the wait, which then fails with a TimeoutError, or a BusyError for 0. */
  timeout?: number;
  /** Cancels the wait, which then fails with `signal.reason`. It has no effect after the grant. */
  signal?: AbortSignal;
  /** Replaces the client's TTL. PostgreSQL refuses that. */
  ttl?: number;
  /** After this time the lock is reported lost and released, even if the event loop hangs. */
  maxHold?: number;
  /** Replaces the client's label. On PostgreSQL, this needs `?pooler=transaction`. */
  label?: string;
  /** Makes one exclusive name a semaphore for this many holders, up to 1024. */
  slots?: number;
  /** Turns automatic renewal off. Needs a backend with leases. See {@link Lock.extend}. */
  fixed?: boolean;
}

export interface OnceOptions extends Omit<LockOptions, 'mode' | 'slots'> {
  /** Whole seconds that divide 24 h. Periods follow the local clock; see pawl-run(1). */
  period: number;
  /** Whole seconds by which periods begin later. If negative, the call counts as later instead. */
  offset?: number;
}

export interface ReplyOptions {
  /** How long to wait for the reply. The default, which 0 also selects, is 5 s. */
  timeout?: number;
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
   * The lock's backend, such as `redis`. A fence that a server's lock has raised refuses the tokens
   * of `file` and `mem`.
   */
  readonly service?: string | undefined;
}

/** A granted lock. Garbage collection does not release a lock that is held. */
export interface Lock extends Grant, AsyncDisposable {
  readonly token: number;
  readonly service: string;
  readonly mode: LockMode;
  /** The semaphore slot, starting at 1, or 0 for a plain lock. Each slot has its own `name`. */
  readonly slot: number;
  /** All names with their tokens, in the order given. `name` and `token` are those of the first. */
  readonly grants: readonly Pick<Lock, 'name' | 'token' | 'service'>[];
  /** Aborts with a LockLostError when the lock is lost. A successful release does not abort it. */
  readonly signal: AbortSignal;
  /** Whether the lock is held. Does no I/O, and is current even while the event loop is blocked. */
  readonly held: boolean;
  /** The time until the lease expires unless it is renewed. Infinity if there is no lease. */
  readonly remaining: number;

  /** Throws a LockLostError unless the lock is `held`. */
  check(): void;

  /** Like `check`, but asks the service, one call at a time. This does not replace a guard. */
  verify(options?: ReplyOptions): Promise<void>;

  /** Makes a `fixed` lease end `ttl` from now, unless it already ends later. */
  extend(ttl: number): Promise<void>;

  /**
   * Releases the lock. Further calls wait for the first one and do not fail.
   * @throws {LockLostError} The lock had been lost, so the work may not have been exclusive.
   * @throws {UnreachableError} The release was not confirmed. The lock expires within its TTL.
   */
  release(): Promise<void>;

  /** Gives up a `fixed` lease, but keeps others out for `delay`, even if this process exits. */
  releaseAfter(delay: number): Promise<void>;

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
  /** The position in the queue, starting at 1. */
  position?: number;
}

/** The connections to one lock service. Create one per URL and thread, for any number of locks. */
export class Client implements AsyncDisposable {
  /** `url` is described in pawl-url(7). The client connects on first use. */
  constructor(url: string, options?: ClientOptions);

  /**
   * Acquires a lock, awaits `callback`, releases the lock and returns the result. Rejects
   * with the callback's error, or else like {@link Lock.release}. Locks are not reentrant.
   * A result that is a generator is refused, because its body would run after the release.
   */
  request<T>(name: LockName, callback: (lock: Lock) => T): Promise<Awaited<T>>;
  request<T>(
    name: LockName,
    options: LockOptions & { ifAvailable?: false },
    callback: (lock: Lock) => T,
  ): Promise<Awaited<T>>;
  request<T>(
    name: LockName,
    options: LockOptions,
    callback: (lock: Lock | null) => T,
  ): Promise<Awaited<T>>;

  /** Acquires a lock. Release it with `await using` or {@link Lock.release}. */
  acquire(name: LockName, options?: LockOptions & { ifAvailable?: false }): Promise<Lock>;
  acquire(name: LockName, options: LockOptions): Promise<Lock | null>;

  /**
   * Like `request`, but skips `callback` if a holder has completed it in this period, or if
   * `ifAvailable` finds the lock busy. If `callback` fails or crashes, the next caller repeats it.
   * If this call rejects after `callback` has succeeded, the period may have been recorded.
   * @throws {TimeoutError} The lock stayed busy for `timeout` or for one period.
   * @throws {SkippedError} A later period is done, or another start of the schedule has used this
   *   one; see pawl-run(1).
   * @throws {UnsupportedError} The backend is Redlock or `mem:`.
   */
  once<T>(
    name: LockName,
    options: OnceOptions,
    callback: (lock: Lock, period: Period) => T,
  ): Promise<{ ran: true; value: Awaited<T> } | { ran: false }>;

  /**
   * Lists the holders and waiters of one lock, or of all locks, as the service sees them. A request
   * that waits behind another one of the same client may be absent.
   * With `file:`, the list omits flock(1), and other users of a path.
   */
  query(name?: string, options?: ReplyOptions): Promise<{ held: LockInfo[]; pending: LockInfo[] }>;

  /** Connects now, to detect a configuration problem early. */
  connect(options?: ReplyOptions): Promise<void>;

  /** Reports held locks lost and releases them. Pending and later calls get a ClosedError. */
  close(): Promise<void>;
  [Symbol.asyncDispose](): Promise<void>;
}

export interface GuardOptions {
  /** How long a call waits for other writers or for the server. The default is 10 s. */
  timeout?: number;
  /** The name that records and refusals show. The default describes this process. */
  writer?: string;
}

export interface WriteOptions {
  /** The rule of a new resource. A token may write often (`ge`) or once (`gt`). */
  rule?: 'ge' | 'gt';
}

export interface GuardRecord {
  /** A Buffer, or null if the resource has only been sealed. */
  data: Uint8Array | null;
  lock: string;
  token: number;
  writer: string;
  modified: Date;
}

/**
 * A store that refuses older tokens with a StaleTokenError. Calls run in libuv's thread pool. Each
 * guard runs one `get`, `put` or `seal` at a time, in order.
 */
export class Guard implements AsyncDisposable {
  /** `url` is `dir:PATH`, or a Redis, PostgreSQL or etcd URL. See pawl-guard(1). */
  constructor(url: string, options?: GuardOptions);

  /** Reads a resource. Returns null if it has never been written or sealed. */
  get(resource: string): Promise<GuardRecord | null>;

  /** Atomically checks the token and replaces the data. Strings are stored as UTF-8. */
  put(
    resource: string,
    lock: Grant,
    data: string | Uint8Array,
    options?: WriteOptions,
  ): Promise<void>;

  /** Refuses earlier holders from now on. Seal before reading data that you will write back. */
  seal(resource: string, lock: Grant, options?: WriteOptions): Promise<void>;

  /**
   * Checks the token, and blocks all writers of the resource while `callback` changes data that is
   * stored elsewhere. Only `dir:` supports this. Each resource with waiting calls
   * occupies one thread of libuv's pool; see UV_THREADPOOL_SIZE.
   */
  enter<T>(
    resource: string,
    lock: Grant,
    callback: () => T,
    options?: WriteOptions,
  ): Promise<Awaited<T>>;

  /** Closes the guard after its queued calls. */
  close(): Promise<void>;
  [Symbol.asyncDispose](): Promise<void>;
}

export type Dialect = 'postgresql' | 'mysql' | 'mariadb' | 'sqlite';

/**
 * Runs one statement, which has no placeholders, and returns the library's result. A result of
 * undefined is refused with an InvalidArgumentError, because a forgotten `return` hides errors.
 */
export type Run = (statement: string) => PromiseLike<unknown>;

/** Like {@link Run}, for a synchronous SQLite driver. The call that uses it is synchronous too. */
export type RunSync = (statement: string) => object;

/**
 * Checks and raises the fence of each name of `lock`. Call it first in each transaction, and roll
 * back if it fails. A later holder waits until the transaction ends. Errors other than refusals are
 * those of the library.
 * @throws {StaleTokenError} A later holder has raised the fence.
 * @throws {WrongLockError} The lock is local, but a server's lock has raised the fence.
 * @throws {InvalidArgumentError} `run` is outside of a transaction, for example on a pool. Or
 *   PostgreSQL's isolation level is above READ COMMITTED, and {@link seal} has not been called.
 * @throws {UnsafeError} {@link install} has not run.
 */
export function fence(lock: Grant, dialect: Dialect, run: Run): Promise<void>;
export function fence(lock: Grant, dialect: 'sqlite', run: RunSync): void;

/** Like {@link fence}, but needs no transaction. Once it commits, earlier holders are refused. */
export function seal(lock: Grant, dialect: Dialect, run: Run): Promise<void>;
export function seal(lock: Grant, dialect: 'sqlite', run: RunSync): void;

/** Creates what fences need. Repeating it is safe. On MySQL, it commits an open transaction. */
export function install(dialect: Dialect, run: Run): Promise<void>;
export function install(dialect: 'sqlite', run: RunSync): void;

/** Returns the statements of {@link install} as a script for a migration tool. */
export function installSql(dialect: Dialect): string;

/**
 * Runs a Lua script on the application's Redis, unless a later holder has raised the fence there.
 * `run` sends EVAL and returns its reply. An empty script only raises the fence. In a cluster,
 * `keys` must be in the hash slot of the lock's name, as `items:{7}` is for the lock `order:{7}`.
 * @throws {StaleTokenError} A later holder has raised the fence. The script did not run.
 * @throws {WrongLockError} The lock is local, but a server's lock has raised the fence.
 */
export function fenceScript<T, Argument = string>(
  lock: Grant,
  script: string,
  keys: readonly string[],
  args: readonly Argument[],
  run: (script: string, keys: string[], args: (Argument | string)[]) => PromiseLike<T>,
): Promise<T>;

/**
 * Returns the PawlError that `error` is, wraps or describes, or else null. Use it on the errors of
 * your own statements, which a protected table can refuse.
 */
export function refusal(error: unknown): PawlError | null;

/** Returns the metrics of all clients in this process, in Prometheus text format. */
export function metrics(): string;

/** The version of the embedded libpawl. */
export const version: string;

/** The base class of pawl's errors. */
export class PawlError extends Error {
  /** The name of the C result code. */
  readonly code: string;
}

/** The lock is held and `timeout` was 0. */
export class BusyError extends PawlError {
  readonly code: 'PAWL_EBUSY';
}

/** The lock or guarded resource did not become free in time. */
export class TimeoutError extends PawlError {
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

/** An argument or URL is invalid, or no transaction is open. */
export class InvalidArgumentError extends PawlError {
  readonly code: 'PAWL_EINVALID';
}

/** The backend lacks the feature. */
export class UnsupportedError extends PawlError {
  readonly code: 'PAWL_EUNSUPPORTED';
}

/** The client already has `maxPending` acquisitions in progress. */
export class OverloadedError extends PawlError {
  readonly code: 'PAWL_EOVERLOAD';
}

/** `once` dropped a call that no other host has run. */
export class SkippedError extends PawlError {
  readonly code: 'PAWL_ESKIPPED';
}

/** The client or guard has been closed. */
export class ClosedError extends PawlError {
  readonly code: 'PAWL_ECLOSED';
}

/** A later holder has raised the fence or used the resource, or a rule forbids a repeat. */
export class StaleTokenError extends PawlError {
  readonly code: 'PAWL_GSTALE';
}

/** The resource is bound to a different lock, or the fence refuses local locks. */
export class WrongLockError extends PawlError {
  readonly code: 'PAWL_GWRONGLOCK';
}

/** The token is out of range or too far ahead, or a write to a protected table had no fence. */
export class BadTokenError extends PawlError {
  readonly code: 'PAWL_GBADTOKEN';
}
