// index.d.ts documents the API. Each export is assigned separately so that `import` can find it.
'use strict';
const native = require('./native.js'); // first, because it explains why pawl cannot load
const errors = require('./errors.js');
const fences = require('./fence.js');
const files = require('./files.js');
const grants = require('./grant.js');

exports.Client = require('./client.js').Client;
exports.sqlStore = fences.sqlStore;
exports.redisStore = fences.redisStore;
exports.directoryStore = files.directoryStore;
exports.fencedEval = fences.fencedEval;
exports.fencedReplace = files.fencedReplace;
exports.grantFromEnv = grants.grantFromEnv;
exports.UNKNOWN_BACKEND = grants.UNKNOWN_BACKEND;
exports.installSql = fences.installSql;
exports.classify = fences.classify;
exports.metrics = native.metrics;
exports.registerMetrics = require('./metrics.js').registerMetrics;
exports.version = native.version.split(' ')[0];

exports.PawlError = errors.PawlError;
exports.BusyError = errors.BusyError;
exports.TimeoutError = errors.TimeoutError;
exports.LockLostError = errors.LockLostError;
exports.UnreachableError = errors.UnreachableError;
exports.DeniedError = errors.DeniedError;
exports.UnsafeError = errors.UnsafeError;
exports.InvalidArgumentError = errors.InvalidArgumentError;
exports.InvalidTicketError = errors.InvalidTicketError;
exports.UnsupportedError = errors.UnsupportedError;
exports.OverloadedError = errors.OverloadedError;
exports.SkippedError = errors.SkippedError;
exports.ClosedError = errors.ClosedError;
exports.StaleTokenError = errors.StaleTokenError;
exports.WrongLockError = errors.WrongLockError;
exports.BadTokenError = errors.BadTokenError;
