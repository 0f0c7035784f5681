// smoke.js URL...: takes a lock twice on each service. ./check release runs it in a minimal root.
'use strict';
const assert = require('node:assert');
const { Client } = require('pawl-lock');

async function main() {
  for (const url of process.argv.slice(2)) {
    const locks = new Client(url);
    const token = () => locks.request('smoke', { timeout: 60_000 }, (lock) => lock.token);
    assert.ok((await token()) < (await token()), url);
    await locks.close();
  }
}

main();
