// Checks that values reach C unchanged. libpawl checks their ranges.
'use strict';
const { isGeneratorObject, isUint8Array } = require('node:util').types;

function rule(expected, accepts) {
  return (value, what) => {
    if (!accepts(value)) throw new TypeError(`${what} must be ${expected}`);
  };
}

// Conversion to a C string would merge names that differ after a NUL or in a lone surrogate.
const text = rule(
  'a string of valid Unicode without NUL',
  (value) => typeof value === 'string' && !/[\0\p{Surrogate}]/u.test(value),
);
const duration = rule(
  'a non-negative number of milliseconds',
  (value) => typeof value === 'number' && value >= 0,
);
const offset = rule('a whole number of milliseconds', Number.isSafeInteger);
// libpawl would replace 0 with its default.
const positiveDuration = rule(
  'a positive number of milliseconds',
  (value) => typeof value === 'number' && value > 0,
);
const count = rule(
  'a positive 32-bit integer',
  (value) => Number.isInteger(value) && value > 0 && value < 2 ** 31,
);
const integer = rule('a safe integer', Number.isSafeInteger);
const flag = rule('a boolean', (value) => typeof value === 'boolean');
const callback = rule('a function', (value) => typeof value === 'function');
const array = rule('an array', Array.isArray);
const object = rule('an object', (value) => typeof value === 'object' && value !== null);
const signal = rule('an AbortSignal', (value) => typeof value?.throwIfAborted === 'function');
const logger = rule(
  'null or an object with a warn method',
  (value) => value === null || typeof value.warn === 'function',
);
const stores = rule(
  'a store, such as sqlStore(dialect, run), redisStore(run) or directoryStore(path), or an array of them',
  (value) => [value].flat().every((store) => typeof store?.seal === 'function'),
);
const backend = rule(
  'the scheme of the lock\'s URL, such as "redis", or UNKNOWN_BACKEND; in `pawl run`, use grantFromEnv()',
  (value) => typeof value === 'string' && value !== '',
);
// A string could be meant as a path.
const content = rule(
  'bytes or a stream, such as Buffer.from(text) or fs.createReadStream(path)',
  (value) => isUint8Array(value) || !!value?.[Symbol.asyncIterator],
);

function oneOf(...choices) {
  return rule(`one of ${choices.join(', ')}`, (value) => choices.includes(value));
}

const mode = oneOf('exclusive', 'shared');
const dialect = oneOf('postgresql', 'mysql', 'mariadb', 'sqlite');

function options(given, rules) {
  object(given, 'options');
  if (given instanceof AbortSignal) throw new TypeError('pass the signal as { signal }');

  for (const key in given) {
    if (!Object.hasOwn(rules, key)) {
      const known = Object.keys(rules).join(', ');
      throw new TypeError(`unknown option "${key}"; the options are ${known}`);
    }
    if (given[key] !== undefined) rules[key](given[key], key);
  }
}

// Returns the name, token and backend. A token from the environment or a header is a string.
function grant(lock) {
  text(lock?.name, 'lock.name');
  const token = /^\d+$/.test(lock.token) ? Number(lock.token) : lock.token;
  integer(token, 'lock.token');
  backend(lock.backend, 'lock.backend');
  text(lock.backend, 'lock.backend');
  return [lock.name, token, lock.backend];
}

// Returns the result of a callback, unless the callback's body has not run yet.
function finished(result) {
  if (!isGeneratorObject(result)) return result;
  throw new TypeError('a generator would run unprotected; iterate it in the callback');
}

module.exports = {
  array,
  callback,
  content,
  count,
  dialect,
  duration,
  finished,
  flag,
  grant,
  integer,
  logger,
  mode,
  offset,
  options,
  positiveDuration,
  signal,
  stores,
  text,
};
