// Lets `bun build` embed the addons. Bun follows only a literal path, and accepts a missing file
// only inside `try`.
'use strict';

// Returns the addon of a target, or null if the package had none.
module.exports = (name) => {
  try {
    if (name === 'x86_64-linux-gnu') return require('../native/x86_64-linux-gnu.node');
    if (name === 'aarch64-linux-gnu') return require('../native/aarch64-linux-gnu.node');
    if (name === 'x86_64-linux-musl') return require('../native/x86_64-linux-musl.node');
    if (name === 'aarch64-linux-musl') return require('../native/aarch64-linux-musl.node');
    if (name === 'x86_64-macos') return require('../native/x86_64-macos.node');
    if (name === 'aarch64-macos') return require('../native/aarch64-macos.node');
    if (name === 'x86_64-windows-gnu') return require('../native/x86_64-windows-gnu.node');
    if (name === 'source') return require('../native/source.node');
  } catch (error) {
    if (error.code === 'ERR_DLOPEN_FAILED') throw error;
  }
  return null;
};
