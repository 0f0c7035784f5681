#!/usr/bin/env node
// Runs the package's command on Windows, which has no shell for pawl.bin.
'use strict';
const { spawnSync } = require('node:child_process');
const path = require('node:path');

const command = path.join(__dirname, 'native', 'x86_64-windows-gnu', 'pawl.exe');
const { status, error } = spawnSync(command, process.argv.slice(2), { stdio: 'inherit' });
if (error) console.error(`pawl: cannot run ${command}: ${error.code}; outside of Windows, run pawl`);
process.exitCode = status ?? 125;
