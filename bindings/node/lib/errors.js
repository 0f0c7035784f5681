'use strict';

class PawlError extends Error {
  code = 'PAWL_EINTERNAL';

  get name() {
    return this.constructor.name;
  }
}

class BusyError extends PawlError {
  code = 'PAWL_EBUSY';
}

class TimeoutError extends PawlError {
  code = 'PAWL_ETIMEOUT';
}

class LockLostError extends PawlError {
  code = 'PAWL_ELOST';
}

class UnreachableError extends PawlError {
  code = 'PAWL_EUNREACHABLE';
}

class DeniedError extends PawlError {
  code = 'PAWL_EDENIED';
}

class UnsafeError extends PawlError {
  code = 'PAWL_EUNSAFE';
}

class InvalidArgumentError extends PawlError {
  code = 'PAWL_EINVALID';
}

class UnsupportedError extends PawlError {
  code = 'PAWL_EUNSUPPORTED';
}

class OverloadedError extends PawlError {
  code = 'PAWL_EOVERLOAD';
}

class ClosedError extends PawlError {
  code = 'PAWL_ECLOSED';
}

class SkippedError extends PawlError {
  code = 'PAWL_ESKIPPED';
}

class StaleTokenError extends PawlError {
  code = 'PAWL_GSTALE';
}

class WrongLockError extends PawlError {
  code = 'PAWL_GWRONGLOCK';
}

class BadTokenError extends PawlError {
  code = 'PAWL_GBADTOKEN';
}

// The result codes of pawl.h and pawl_guard.h.
const CLASSES = {
  1: BusyError,
  2: TimeoutError,
  4: LockLostError,
  5: UnreachableError,
  6: DeniedError,
  7: UnsafeError,
  8: InvalidArgumentError,
  9: UnsupportedError,
  11: OverloadedError,
  12: ClosedError,
  14: SkippedError,
  101: StaleTokenError,
  102: WrongLockError,
  103: BadTokenError,
  105: BadTokenError,
};

function errorFromCode(code, message) {
  const ErrorClass = CLASSES[code] ?? PawlError;
  return new ErrorClass(message);
}

module.exports = {
  PawlError,
  BusyError,
  TimeoutError,
  LockLostError,
  UnreachableError,
  DeniedError,
  UnsafeError,
  InvalidArgumentError,
  UnsupportedError,
  OverloadedError,
  ClosedError,
  SkippedError,
  StaleTokenError,
  WrongLockError,
  BadTokenError,
  errorFromCode,
};
