#!/usr/bin/env node
// Runs the package's command on Windows, which has no shell for pawl.bin.
'use strict';
const { spawnSync } = require('node:child_process');
const path = require('node:path');

if (process.platform !== 'win32') {
  console.error('pawl: pawl-windows runs only on Windows; run pawl instead');
  process.exit(125);
}

const command = path.join(__dirname, 'native', 'x86_64-windows-gnu', 'pawl.exe');
const { status, error } = spawnSync(command, process.argv.slice(2), { stdio: 'inherit' });
if (error) console.error(`pawl: cannot run ${command}: ${error.code}; install a release`);
process.exitCode = status ?? 125;
