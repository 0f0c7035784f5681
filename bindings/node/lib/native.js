// Loads the addon.
'use strict';
const { existsSync, readFileSync } = require('node:fs');
const { RTLD_LAZY, RTLD_DEEPBIND } = require('node:os').constants.dlopen;
const path = require('node:path');
const { errorFromCode } = require('./errors.js');

const root = path.dirname(__dirname);
const file = path.join(root, 'pawl.node');
if (!existsSync(file)) {
  throw new Error(`${file} is missing because no install script ran; run ${root}/build`);
}

function hasReplacedAllocator() {
  const maps = '/proc/self/maps';
  return (
    !existsSync(maps) || /\/lib(\w*alloc|[alt]san)[^/\n]*\.so/.test(readFileSync(maps, 'utf8'))
  );
}

// Node.js exports its own OpenSSL and nghttp2. RTLD_DEEPBIND makes libpawl and libpq use
// the system's, which they were compiled for. It would also bypass a replacement for malloc.
const addon = { exports: {} };
const isolate = !process.env.LD_PRELOAD && !hasReplacedAllocator();
process.dlopen(addon, file, isolate ? RTLD_LAZY | RTLD_DEEPBIND : RTLD_LAZY);
addon.exports.setErrorFactory(errorFromCode);

module.exports = addon.exports;
