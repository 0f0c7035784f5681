// The commands "open", "acquire" and "release" of worker.c. Node's streams cannot use a pipe of Linux.
'use strict';
const fs = require('node:fs');
const { promisify } = require('node:util');
const { Client } = require('pawl-lock');

async function main() {
  const buffer = Buffer.alloc(8192);
  let client, lock;
  for (let n; (n = (await promisify(fs.read)(0, buffer)).bytesRead); ) {
    const [command, argument] = buffer.toString('utf8', 0, n).trim().split(' ');
    if (command === 'open') client = new Client(argument);
    if (command === 'acquire') lock = await client.acquire(argument);
    if (command === 'release') await lock.release();
    fs.writeSync(1, `0 ${command === 'acquire' ? lock.token : ''}\n`);
  }
}

main();
