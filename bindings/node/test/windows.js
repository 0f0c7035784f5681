// Only check-windows runs these tests.
import assert from 'node:assert/strict';
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { dirname, resolve } from 'node:path';
import { test } from 'node:test';
import * as pawl from 'pawl-lock';
import { HOUR, isFree, open, run, runProgram, unique, until, urls } from './helpers.js';

test('path locks are refused in every spelling', async (t) => {
  const client = open(t, 'file:');
  for (const name of ['./a', '.\\a', '..\\a', 'C:/a', 'C:\\a', '/a', '\\\\server\\share\\a']) {
    const refusal = { name: 'UnsupportedError', message: /use a plain name/ };
    await assert.rejects(client.acquire(name), refusal, name);
  }
});

test('a directory fence is refused before the work, and the lock is released', async (t) => {
  const [client, name] = [open(t), unique()];
  const refusal = { name: 'UnsupportedError', message: /keep the data in SQLite/ };
  const seal = pawl.directoryStore('.');
  await assert.rejects(client.request(name, { seal }, assert.fail), refusal);
  assert.ok(await isFree(client, name));

  const write = (lock) => pawl.fencedReplace(lock, Buffer.from('1'), 'file');
  await assert.rejects(client.request(name, write), refusal);
});

test('locks on MySQL are refused', async (t) => {
  const acquire = async () => open(t, process.env.PAWL_TEST_MYSQL).acquire(unique());
  await assert.rejects(acquire, /keep the locks in another service/);
});

test('the command sees a file lock whose directory and name are not ASCII', async (t) => {
  const directory = resolve('Zoë 锁');
  mkdirSync(directory);
  const { name, token } = await open(t, `file:${directory}`).acquire('é🔒');
  const output = await run(process.env.PAWL_BIN, [
    'who',
    '--json',
    '-u',
    `file:${directory}`,
    name,
  ]);
  assert.ok(output.includes(name) && output.includes(token), output);
});

test("libpq's variables can be set after the addon has been loaded", async () => {
  const { hostname, port, username, pathname } = new URL(urls.postgresql);
  const variables = { PGHOST: hostname, PGPORT: port, PGUSER: username, PGPASSWORD: 'sécret' };
  const output = await runProgram(`
    const pawl = require('pawl-lock');
    Object.assign(process.env, ${JSON.stringify(variables)});
    const connect = () => new pawl.Client('postgresql://${pathname}').connect();

    // This server asks for the password, and prints it.
    const server = require('node:net').createServer((socket) => {
      socket.once('data', () => {
        socket.write(Buffer.from('520000000800000003', 'hex'));
        socket.once('data', (reply) => {
          console.log(reply.subarray(5, -1).toString());
          process.exit();
        });
      });
    });
    connect().then(() => server.listen(0, '${hostname}', () => {
      Object.assign(process.env, { PGPORT: server.address().port, PGSSLMODE: 'disable' });
      connect();
    }));`);
  assert.equal(output, 'sécret\n');
});

test('process.exit in an exit listener releases the locks', async (t) => {
  const [client, name] = [open(t), unique()];
  await runProgram(`
    process.on('exit', () => process.exit());
    new (require('pawl-lock').Client)('${urls.redis}', { ttl: ${HOUR} }).acquire('${name}');`);
  await until(() => isFree(client, name));
});

test('a library that bypasses the exit hooks still releases the locks', async (t) => {
  const [client, name] = [open(t), unique()];
  await runProgram(`
    const { emit, reallyExit } = process;
    const { Client } = require('pawl-lock');
    Object.assign(process, { emit, reallyExit });
    new Client('${urls.redis}', { ttl: ${HOUR} }).acquire('${name}').then(() => process.exit());`);
  await until(() => isFree(client, name));
});

test('process.exit releases the locks of worker threads', async (t) => {
  const [client, name] = [open(t), unique()];
  const code = `
    setInterval(() => {}, 1000);
    new (require('pawl-lock').Client)('${urls.redis}', { ttl: ${HOUR} })
      .acquire('${name}')
      .then(() => require('node:worker_threads').parentPort.postMessage('held'));`;
  await runProgram(`
    const { Worker } = require('node:worker_threads');
    new Worker(${JSON.stringify(code)}, { eval: true })
      .on('message', () => process.exit());`);
  await until(() => isFree(client, name));
});

test('npm installs the package and its command', async () => {
  const project = resolve('Zoë Müller');
  mkdirSync(project);
  writeFileSync(`${project}/package.json`, '{}');
  const npm = `${dirname(process.execPath)}/node_modules/npm/bin/npm-cli.js`;
  const options = ['--offline', `--prefix=${project}`];
  await run(process.execPath, [npm, 'install', ...options, resolve('pawl-lock.tgz')]);
  await runProgram(`require(${JSON.stringify(`${project}/node_modules/pawl-lock`)})`);

  // Wine's cmd.exe cannot run npm's batch file, so this runs the command on its last line.
  const bin = `${project}/node_modules/.bin`;
  const [, script] = readFileSync(`${bin}/pawl-windows.cmd`, 'utf8').match(/"%dp0%(\S+)" %\*/);
  assert.ok((await run(process.execPath, [bin + script, 'version'])).includes(pawl.version));
  await assert.rejects(run(process.execPath, [bin + script, 'unknown']), { code: 125 });
});
