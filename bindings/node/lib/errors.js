'use strict';

class PawlError extends Error {
  code = 'PAWL_EINTERNAL';

  constructor(message, fields) {
    super(message);
    Object.assign(this, fields);
  }
}
PawlError.prototype.name = 'PawlError';

// The result codes of pawl.h.
const CODES = {
  BusyError: ['PAWL_EBUSY', 1],
  TimeoutError: ['PAWL_ETIMEOUT', 2],
  LockLostError: ['PAWL_ELOST', 4],
  UnreachableError: ['PAWL_EUNREACHABLE', 5],
  DeniedError: ['PAWL_EDENIED', 6],
  UnsafeError: ['PAWL_EUNSAFE', 7],
  InvalidArgumentError: ['PAWL_EINVALID', 8],
  UnsupportedError: ['PAWL_EUNSUPPORTED', 9],
  OverloadedError: ['PAWL_EOVERLOAD', 11],
  ClosedError: ['PAWL_ECLOSED', 12],
  SkippedError: ['PAWL_ESKIPPED', 14],
  InvalidTicketError: ['PAWL_ETICKET', 16],
  StaleTokenError: ['PAWL_ESTALE', 101],
  WrongLockError: ['PAWL_EWRONGLOCK', 102],
  BadTokenError: ['PAWL_EBADTOKEN', 103, 104],
};
const LOST_REASONS = ['expired', 'revoked', 'session', 'max_hold', 'closed'];

const classes = new Map();
for (const [name, [code, ...numbers]] of Object.entries(CODES)) {
  exports[name] = class extends (name === 'TimeoutError' ? exports.BusyError : PawlError) {
    static name = name;
    code = code;
  };
  exports[name].prototype.name = name;
  for (const number of numbers) classes.set(number, exports[name]);
}

function errorFromCode(code, message, holder, reason) {
  const error = new (classes.get(code) ?? PawlError)(message);
  if (holder) error.holder = holder;
  if (error instanceof exports.LockLostError && reason >= 0) error.reason = LOST_REASONS[reason];
  return error;
}

const PASSWORD = /[:/]\/[^/:]*:[^@]*@|@(tcp\(|unix\(|\/)|(^|[^\w-])(ssl)?(password|pwd)\s?=/i;
const UNPRINTABLE = /[\p{Cc}\p{Bidi_Control}\u2028\u2029]/gu;

// A name may be a misplaced connection string, or a user's input.
const redact = (name) => (PASSWORD.test(name) ? '***' : name);
const describeLock = (name) => `lock ${JSON.stringify(redact(name))}`.replace(UNPRINTABLE, '?');

// Adds the lock's name to an error of pawl, unless the error already has one. Returns `error`.
function aboutLock(error, name) {
  if (error instanceof PawlError && error.lockName === undefined && name !== undefined) {
    error.lockName = redact(name); // Node.js prints the properties of an error
    error.message = `${describeLock(name)}: ${error.message}`;
    Error.captureStackTrace(error, aboutLock); // the stack contains the message
  }
  return error;
}

Object.assign(exports, { PawlError, aboutLock, describeLock, errorFromCode });
