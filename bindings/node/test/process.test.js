// Exit, worker threads, garbage collection and packaging.
import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { once } from 'node:events';
import { cpSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { tmpdir } from 'node:os';
import { join, resolve } from 'node:path';
import { test } from 'node:test';
import { Worker } from 'node:worker_threads';
import { build } from 'esbuild';
import * as pawl from 'pawl-lock';
import {
  HOUR,
  commandFor,
  isFree,
  needsPosix,
  open,
  run,
  runFile,
  runProgram,
  unique,
  until,
  urls,
} from './helpers.js';

const require = createRequire(import.meta.url);

// Returns a CommonJS program that acquires `name` and then runs `code`.
const program = (name, code) => `
  const pawl = require('pawl-lock');
  const client = new pawl.Client('${urls.redis}', { ttl: ${HOUR} });
  client.acquire('${name}').then(async (lock) => { ${code} });`;

const exits = {
  'an empty event loop': ['', 0],
  'process.exit': ['client.acquire(lock.name); client.query(); process.exit(3)', 3],
  'an uncaught exception': ['setImmediate(() => { throw new Error(); })', 1],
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

test('terminating a busy worker releases its locks', async (t) => {
  const client = open(t);
  const code = `
    const repeat = async (action) => { for (;;) await action(); };
    repeat(() => client.request(lock.name + 'b', (inner) => inner.verify()));
    repeat(() => client.query(lock.name));
    if (process.platform !== 'win32') repeat(() => pawl.directoryStore('.').seal(lock));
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
      await other.close();
      gc();
    }
    console.log(await client.acquire(lock.name + 'b', { ifAvailable: true }) ? 'free' : 'held');`;
  assert.equal(await runProgram(program(unique(), code)), 'held\n');
});

test('import, require and the type declarations have the same exports', () => {
  const declarations = readFileSync('node_modules/pawl-lock/lib/index.d.ts', 'utf8');
  const declared = [...new Set(declarations.match(/(?<=^export (class|function|const) )\w+/gm))];
  assert.deepEqual(Object.keys(require('pawl-lock')).sort(), declared.sort());
  for (const name of declared) assert.equal(pawl[name], require('pawl-lock')[name]);
});

test(
  'the package has the version of libpawl, and embeds it privately',
  needsPosix('ELF'),
  async () => {
    const addon = 'node_modules/pawl-lock/native/source.node';
    assert.equal(require('pawl-lock/package.json').version, pawl.version);
    assert.doesNotMatch(await run('readelf', ['--dynamic', addon]), /libpawl|RUNPATH|RPATH/);

    const symbols = await run('nm', ['--dynamic', '--defined-only', addon]);
    for (const symbol of symbols.trim().split('\n')) assert.match(symbol, / (napi|node_api)_/);
    assert.doesNotMatch(await run('nm', ['--dynamic', addon]), / uv_/);
  },
);

test(
  "a holder learns of an expiry while libpawl's thread hangs",
  needsPosix('ptrace'),
  async () => {
    const source = `
    const client = new (require('pawl-lock').Client)('${urls.redis}', { ttl: ${HOUR} });
    setInterval(() => {}, 1000);
    client.acquire('${unique()}').then(async (first) => {
      const lock = await client.acquire(first.name + 'b', { ttl: 3000 });
      lock.signal.onabort = () => console.log(lock.signal.reason.reason);
      console.log('held');
    });`;
    assert.equal(await run('python3', ['stop_threads.py', ...commandFor(source)]), 'expired\n');
  },
);

test('a client can close while the event loop is blocked and has events to handle', async () => {
  const code = `
    const other = new pawl.Client('${urls.redis}');
    const steps = [
      () => other.acquire(lock.name, { ifAvailable: true }),
      () => other.acquire(lock.name + 'b'), // announces a deadline
      () => other.close(),
    ];
    const results = [];
    for (const step of steps) {
      results.push(step().catch(() => {}));
      for (let i = 0; i < 100; i++) await null; // lets the request start
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 200);
    }
    await Promise.all(results);
    setTimeout(() => console.log('closed'), 10);`;
  assert.equal(await runProgram(program(unique(), code)), 'closed\n');
});

test('events arrive while an application has fake timers', async () => {
  const code = `
    for (const owner of [globalThis, require('node:timers')]) {
      owner.setImmediate = owner.setTimeout = () => {};
    }
    await lock.release();
    await client.close();
    console.log('closed');`;
  assert.equal(await runProgram(program(unique(), code)), 'closed\n');
});

for (const [format, outfile] of Object.entries({ cjs: 'out/app.cjs', esm: 'out/app.mjs' })) {
  test(`a bundle in the format ${format} names the setting that makes it work`, async () => {
    const contents = 'import { Client } from "pawl-lock"; new Client("mem:").acquire("a")';
    const options = { stdin: { contents, resolveDir: '.' }, bundle: true, platform: 'node' };
    await build({ ...options, format, outfile });
    await assert.rejects(runFile(outfile), { stderr: /^error.*: .*--external:/im });

    await build({ ...options, format, outfile, external: ['pawl-lock'] });
    await runFile(outfile);
  });
}

for (const [option, program] of [
  ['--outdir=../deployed', [process.execPath, 'deployed/app.js']],
  ['--compile --outfile=../deployed/app', ['deployed/app']],
]) {
  const skip = !process.versions.bun && 'does not apply to other runtimes than Bun';
  test(`the result of bun build ${option} runs without its project`, { skip }, () => {
    const root = mkdtempSync(join(tmpdir(), 'pawl-'));
    const project = join(root, 'project');
    const source = 'new (require("pawl-lock").Client)("mem:").request("a", () => console.log("1"))';
    try {
      cpSync('node_modules/pawl-lock', `${project}/node_modules/pawl-lock`, { recursive: true });
      writeFileSync(`${project}/app.js`, source);
      const options = ['build', 'app.js', '--target=bun', ...option.split(' ')];
      execFileSync(process.execPath, options, { cwd: project });
      rmSync(project, { recursive: true });

      const [file, ...args] = program;
      assert.equal(`${execFileSync(resolve(root, file), args, { cwd: root })}`, '1\n');
    } finally {
      rmSync(root, { recursive: true });
    }
  });
}

test('an error repeats neither a misplaced password nor control characters', async () => {
  const locks = new pawl.Client('mem:');
  for (const text of ['host=db password=hunter2', 'redis://:hunter2@db', '\x1b\x9b\u202e']) {
    const attempt = locks.request(text, { seal: pawl.directoryStore(text) }, () => {});
    await assert.rejects(attempt, (error) => !/hunter2|[\x1b\x9b\u202e]/.test(error.message));
  }
  await locks.close();
});
