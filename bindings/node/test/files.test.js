import assert from 'node:assert/strict';
import { randomBytes } from 'node:crypto';
import { once } from 'node:events';
import { createReadStream } from 'node:fs';
import { mkdir, mkdtemp, readdir, readFile, realpath, rm, stat, writeFile } from 'node:fs/promises';
import { pipeline, Readable } from 'node:stream';
import { test as anyTest } from 'node:test';
import { pathToFileURL } from 'node:url';
import { Worker } from 'node:worker_threads';
import { createGunzip, gzipSync } from 'node:zlib';
import * as pawl from 'pawl-lock';
import { needsPosix, open, runProgram, unique, until } from './helpers.js';
import { listTies, testStore } from './stores.js';

const test = (title, body) => anyTest(title, needsPosix('directory fences, path locks'), body);

const MIB = randomBytes(2 ** 20);

// Returns a sealed directory, whose file contains "0".
async function sealed(t) {
  const directory = await mkdtemp('files');
  t.after(() => rm(directory, { recursive: true }));
  const file = `${directory}/file`;
  await writeFile(file, '0');
  const store = pawl.directoryStore(directory);
  const lock = await open(t).acquire(unique(), { seal: store });

  const list = async () => (await readdir(directory, { recursive: true })).sort();
  const before = await list();
  async function assertUnchanged() {
    assert.equal(await readFile(file, 'utf8'), '0');
    assert.deepEqual(await list(), before);
  }
  return { directory, file, store, lock, assertUnchanged };
}

test('a path lock reports its real path', async (t) => {
  const name = `./${unique()}`;
  const lock = await open(t, 'file:').acquire([name, `${name}2`]);
  const expected = [await realpath(name), await realpath(`${name}2`)];
  assert.deepEqual(
    lock.grants.map((grant) => grant.name),
    expected,
  );
});

test('a directory is a store', async (t) => {
  const { file, store } = await sealed(t);
  const count = async () => Number(await readFile(file, 'utf8'));
  const write = async (lock) =>
    pawl.fencedReplace(lock, Buffer.from(`${(await count()) + 1}`), file);
  await testStore(t, store, write, count, { writesWithSets: false });
});

// A directory accepts a token again from the same acquisition, so each needs its own ID.
test('two runs of one program cannot both seal a directory', async (t) => {
  const { directory } = await sealed(t);
  const [[, first, second]] = await listTies();
  const program = `
    Math.random = () => 0.5;
    const pawl = require('pawl-lock');
    new pawl.Client(process.env.SERVICE)
      .request('a', { seal: pawl.directoryStore('${directory}') }, () => 'passed')
      .then(console.log, (error) => console.log(error.name));`;
  assert.equal(await runProgram(program, { SERVICE: first }), 'passed\n');
  assert.equal(await runProgram(program, { SERVICE: second }), 'StaleTokenError\n');
});

test('one acquisition seals directories that share a fence', async (t) => {
  const { directory } = await sealed(t);
  await mkdir(`${directory}/a`);
  const seal = [pawl.directoryStore(`${directory}/a`), pawl.directoryStore(directory)];
  const name = unique();
  for (const text of ['first', 'second']) {
    const write = (lock) => pawl.fencedReplace(lock, Buffer.from(text), `${directory}/a/file`);
    await open(t).request(name, { seal }, write);
    assert.equal(await readFile(`${directory}/a/file`, 'utf8'), text);
  }
});

test('a write applies its options, and needs one name', async (t) => {
  const { file, store, lock } = await sealed(t);
  await Promise.all(Array.from({ length: 40 }, () => store.seal(lock)));
  await pawl.fencedReplace(lock, MIB, pathToFileURL(file), { writer: 'ana' });
  await assert.rejects(pawl.fencedReplace(lock, MIB, file, { singleUse: true }), /written by ana/);

  const set = await open(t).acquire([unique(), unique()], { seal: store });
  await assert.rejects(pawl.fencedReplace(set, MIB, file), /lock.grants/);
});

test('a file is written from bytes or a stream', async (t) => {
  const { file, lock } = await sealed(t);
  const cases = [
    [MIB, MIB],
    [new Uint8Array(), Buffer.alloc(0)],
    [Readable.from(['é', '', MIB, 'z']), Buffer.concat([Buffer.from('é'), MIB, Buffer.from('z')])],
    [new Blob([MIB]).stream(), MIB],
  ];
  for (const [content, expected] of cases) {
    await pawl.fencedReplace(lock, content, file);
    assert.ok(expected.equals(await readFile(file)));
  }
});

test('bad content leaves the old file and no other', async (t) => {
  const { file, lock, assertUnchanged } = await sealed(t);
  async function* failing() {
    yield MIB;
    throw new RangeError();
  }
  function destroyed() {
    const stream = new Readable({ read: () => setImmediate(() => stream.destroy()) });
    stream.push(MIB);
    return stream;
  }
  const unzip = (source) => pipeline(source, createGunzip(), () => {}); // as in the README

  const cases = [
    [failing, RangeError],
    [destroyed, { code: 'ERR_STREAM_PREMATURE_CLOSE' }],
    [() => createReadStream('missing'), { code: 'ENOENT' }],
    [() => Readable.from([MIB, 7]), TypeError],
    [() => unzip(createReadStream('missing')), { code: 'ENOENT' }],
    [() => unzip(Readable.from([gzipSync('whole').subarray(0, -9)])), { code: 'Z_BUF_ERROR' }],
    [() => Readable.from(['']), pawl.InvalidArgumentError],
    [() => file, TypeError],
    [() => pathToFileURL(file), TypeError],
  ];
  for (const [content, expected] of cases) {
    await assert.rejects(pawl.fencedReplace(lock, content(), file), expected);
    await assertUnchanged();
  }
});

test('a stream that has been read is refused', async (t) => {
  const { file, lock, assertUnchanged } = await sealed(t);
  async function* generate() {
    yield '0';
  }
  const refused = { name: 'InvalidArgumentError', message: /Buffer\.alloc\(0\)/ };
  for (const content of [generate(), Readable.from(['0']), new Blob(['0']).stream()]) {
    await pawl.fencedReplace(lock, content, file);
    await assert.rejects(pawl.fencedReplace(lock, content, file), refused);
    await assertUnchanged();
  }
});

test('a retry cannot publish the rest of a stream', async (t) => {
  const { file, lock, assertUnchanged } = await sealed(t);
  const missing = `${file}s/file`; // fails after the first block
  const parts = () => [MIB, MIB, MIB].values();
  async function* generate() {
    yield* parts();
  }
  function withoutReturn(rest = parts()) {
    const iterator = { next: async () => rest.next(), [Symbol.asyncIterator]: () => iterator };
    return iterator;
  }
  const web = (rest = parts()) =>
    new ReadableStream({
      pull(controller) {
        const { done, value } = rest.next();
        return done ? controller.close() : controller.enqueue(value);
      },
    });

  for (const content of [generate(), Readable.from(parts()), web(), withoutReturn()]) {
    await assert.rejects(pawl.fencedReplace(lock, content, missing), pawl.DeniedError);
    await assert.rejects(pawl.fencedReplace(lock, content, file));
    await assertUnchanged();
  }
});

test('a holder that is overtaken during its stream is refused', async (t) => {
  const { file, store, lock, assertUnchanged } = await sealed(t);
  async function* content() {
    yield MIB;
    await store.seal({ ...lock, token: lock.token + 1 });
  }
  await assert.rejects(pawl.fencedReplace(lock, content(), file), pawl.StaleTokenError);
  await assertUnchanged();
});

test('a terminated worker discards its unfinished file', async (t) => {
  const { directory, file, lock, assertUnchanged } = await sealed(t);
  for (const step of ['yield block', 'await new Promise((resolve) => setTimeout(resolve, 1000))']) {
    const code = `
      async function* content(block = Buffer.alloc(2 ** 20)) {
        yield block;
        require('node:worker_threads').parentPort.postMessage('writing');
        for (;;) ${step};
      }
      require('pawl-lock').fencedReplace(${JSON.stringify(lock)}, content(), '${file}');`;
    const worker = new Worker(code, { eval: true });
    await once(worker, 'message');
    await worker.terminate();
    // Deno does not wait for the worker's cleanup.
    await until(async () => !(await readdir(directory)).some((name) => name.includes('draft')));
    await assertUnchanged();
  }
});

test('memory does not grow with the size of a stream', async (t) => {
  const { file, lock } = await sealed(t);
  const before = process.memoryUsage.rss();
  async function* content() {
    for (let i = 0; i < 128; i++) yield MIB;
    assert.ok(process.memoryUsage.rss() - before < 64 * MIB.length);
  }
  await pawl.fencedReplace(lock, content(), file);
  assert.equal((await stat(file)).size, 128 * MIB.length);
});
