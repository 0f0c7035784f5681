// Exit, worker threads, garbage collection and packaging.
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { test } from 'node:test';
import { Worker } from 'node:worker_threads';
import * as pawl from 'pawl';
import { HOUR, isFree, open, run, unique, until, urls } from './helpers.js';

const require = createRequire(import.meta.url);

// Returns a CommonJS program that acquires `name` and then runs `code`.
const program = (name, code) => `
  const pawl = require('pawl');
  const client = new pawl.Client('${urls.redis}', { ttl: ${HOUR} });
  client.acquire('${name}').then(async (lock) => { ${code} });`;
const runProgram = (source) => run(process.execPath, ['--expose-gc', '--eval', source]);

const exits = {
  'an empty event loop': ['', 0],
  'process.exit': ['client.acquire(lock.name); client.query(); process.exit(3)', 3],
  'an uncaught exception': ['throw new Error()', 1],
  'a release in an exit listener': ['process.on("exit", () => lock.release().catch(() => {}))', 0],
};
for (const [cause, [code, expected]] of Object.entries(exits)) {
  test(`locks are released after ${cause}`, async (t) => {
    const client = open(t);
    const name = unique();
    const status = await runProgram(program(name, code)).then(
      () => 0,
      (error) => error.code,
    );
    assert.equal(status, expected);
    await until(() => isFree(client, name));

    const worker = new Worker(program(name, code), { eval: true }).on('error', () => {});
    assert.equal(await new Promise((resolve) => worker.on('exit', resolve)), expected);
    await until(() => isFree(client, name));
  });
}

test('exit listeners still hold their locks', async () => {
  const code = 'process.on("exit", () => console.log(`${lock.held}`)); process.exit()';
  assert.equal(await runProgram(program(unique(), code)), 'true\n');
});

test('a guard with a relative URL keeps its store after chdir', async () => {
  const code = `
    const guard = new pawl.Guard('dir:relative');
    await guard.seal(lock.name, lock);
    process.chdir(require('node:fs').mkdtempSync('elsewhere'));
    const stale = { name: lock.name, token: lock.token - 1 };
    await guard.enter(lock.name, stale, () => {}).catch((error) => console.log(error.name));`;
  assert.equal(await runProgram(program(unique(), code)), 'StaleTokenError\n');
});

test('terminating a busy worker releases its locks', async (t) => {
  const client = open(t);
  const code = `
    const guard = new pawl.Guard('${urls.redis}');
    const repeat = async (action) => { for (;;) await action(); };
    repeat(() => client.request(lock.name + 'b', (inner) => inner.verify()));
    repeat(() => client.query(lock.name));
    repeat(() => guard.put(lock.name, lock, 'data'));
    repeat(() => new pawl.Client('mem:').close());
    require('node:worker_threads').parentPort.postMessage('held');`;

  for (let i = 0; i < 8; i++) {
    const name = unique();
    const worker = new Worker(program(name, code), { eval: true });
    t.after(() => worker.terminate());
    await once(worker, 'message');
    assert.equal(await isFree(client, name), false);
    await worker.terminate();
    await until(() => isFree(client, name));
  }
});

test('the addon can be loaded again after the only worker that used it has exited', async () => {
  await runProgram(`
    const { Worker } = require('node:worker_threads');
    const start = () => new Worker(${JSON.stringify(program(unique(), ''))}, { eval: true });
    start().on('exit', start);`);
});

test('garbage collection keeps held locks, and frees other handles in any order', async () => {
  const code = `
    await new pawl.Client('${urls.redis}').acquire(lock.name + 'b');
    const survivors = [];
    for (let i = 0; i < 6; i++) {
      const other = new pawl.Client('mem:');
      survivors.push([other, await other.acquire('a'), null][i % 3]);
      new pawl.Guard('dir:unused').get('a').catch(() => {});
      await other.close();
      gc();
    }
    console.log(await client.acquire(lock.name + 'b', { ifAvailable: true }) ? 'free' : 'held');`;
  assert.equal(await runProgram(program(unique(), code)), 'held\n');
});

test('import, require and the type declarations have the same exports', () => {
  const declarations = readFileSync('node_modules/pawl/lib/index.d.ts', 'utf8');
  const declared = [...new Set(declarations.match(/(?<=^export (class|function|const) )\w+/gm))];
  assert.deepEqual(Object.keys(require('pawl')).sort(), declared.sort());
  for (const name of declared) assert.equal(pawl[name], require('pawl')[name]);
});

test('the package has the version of libpawl, and embeds it privately', async () => {
  const addon = 'node_modules/pawl/pawl.node';
  assert.equal(require('pawl/package.json').version, pawl.version);
  assert.doesNotMatch(await run('readelf', ['--dynamic', addon]), /libpawl|RUNPATH|RPATH/);

  const symbols = await run('nm', ['--dynamic', '--defined-only', addon]);
  for (const symbol of symbols.trim().split('\n')) assert.match(symbol, / (napi|node_api)_/);
});
