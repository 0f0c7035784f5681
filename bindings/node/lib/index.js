// index.d.ts documents the API. Each export is assigned separately so that `import` can find it.
'use strict';
const native = require('./native.js'); // first, because it explains why pawl cannot load
const errors = require('./errors.js');
const fences = require('./fence.js');

exports.Client = require('./client.js').Client;
exports.fence = fences.fence;
exports.seal = fences.seal;
exports.fenceScript = fences.fenceScript;
exports.fencedReplace = fences.fencedReplace;
exports.sealDirectory = fences.sealDirectory;
exports.install = fences.install;
exports.installSql = fences.installSql;
exports.refusal = fences.refusal;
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
