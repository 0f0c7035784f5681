import assert from 'node:assert/strict';
import { execFile } from 'node:child_process';
import { randomUUID } from 'node:crypto';
import { writeFileSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';
import { Client } from 'pawl-lock';

export const HOUR = 3_600_000;
export const urls = {
  mem: 'mem:',
  file: 'file:./locks',
  redis: process.env.PAWL_TEST_REDIS,
  redlock: process.env.PAWL_TEST_REDLOCK,
  postgresql: process.env.PAWL_TEST_POSTGRESQL,
  etcd: process.env.PAWL_TEST_ETCD,
};

export const WINDOWS = process.platform === 'win32';

// Returns the options of a test that cannot run on Windows.
export const needsPosix = (what) => ({ skip: WINDOWS && `needs POSIX: ${what}` });

export const unique = () => `test:${randomUUID().slice(0, 13)}`;

// Returns a service that no other test uses.
export const memory = () => `mem:${randomUUID()}`;

export function open(t, url = urls.redis, options = {}) {
  const client = new Client(url, { logger: null, ...options });
  t.after(() => client.close());
  return client;
}

// Returns a client with the events and log lines that it has produced.
export function record(t, url) {
  const [events, lines] = [[], []];
  const method = (level) => [level, (line) => lines.push(`${level} ${line}`)];
  const logger = Object.fromEntries(['warn', 'info', 'debug'].map(method));
  const client = open(t, url, { ttl: HOUR, logger, onEvent: (event) => events.push(event) });
  return { client, events, lines };
}

export function isFree(client, name, options = {}) {
  return client.request(name, { ...options, ifAvailable: true }, (lock) => lock !== null);
}

// Returns two released locks with the same name, the older one first.
export async function twoHolders(client) {
  const name = unique();
  return [await client.request(name, (lock) => lock), await client.request(name, (lock) => lock)];
}

export async function until(condition) {
  const deadline = performance.now() + 60_000;
  while (!(await condition())) {
    assert.ok(performance.now() < deadline, `timed out: ${condition}`);
    await sleep(10);
  }
}

export async function run(command, args, env = {}) {
  const options = { env: { ...process.env, ...env }, timeout: 120_000 };
  return (await promisify(execFile)(command, args, options)).stdout;
}

const FLAGS = process.versions.deno ? ['run', '-A', '--v8-flags=--expose-gc'] : ['--expose-gc'];

function writeProgram(source) {
  const path = `program-${randomUUID()}.cjs`;
  writeFileSync(path, source);
  return path;
}

// These use the runtime that runs the test. A source is CommonJS.
export const commandFor = (source) => [process.execPath, ...FLAGS, writeProgram(source)];
export const runFile = (path, env) => run(process.execPath, [...FLAGS, path], env);
export const runProgram = (source, env) => runFile(writeProgram(source), env);
