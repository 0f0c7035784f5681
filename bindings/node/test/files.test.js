import assert from 'node:assert/strict';
import { mkdtemp, readFile, realpath, writeFile } from 'node:fs/promises';
import { test } from 'node:test';
import { pathToFileURL } from 'node:url';
import * as pawl from 'pawl-lock';
import { open, twoHolders, unique } from './helpers.js';

test('a path lock reports its real path', async (t) => {
  const name = `./${unique()}`;
  const lock = await open(t, 'file:').acquire([name, `${name}2`]);
  const expected = [await realpath(name), await realpath(`${name}2`)];
  assert.deepEqual(lock.grants.map((grant) => grant.name), expected);
});

test('a directory refuses a stale token', async (t) => {
  const [older, newer] = await twoHolders(open(t));
  const directory = await mkdtemp('files');
  const [draft, file] = [`${directory}/draft`, `${directory}/file`];
  await writeFile(draft, 'new');

  await Promise.all(Array.from({ length: 40 }, () => pawl.sealDirectory(newer, directory)));
  await assert.rejects(pawl.fencedReplace(older, draft, file), pawl.StaleTokenError);
  await pawl.fencedReplace(newer, draft, pathToFileURL(file), { writer: 'ana' });
  assert.equal(await readFile(file, 'utf8'), 'new');

  await writeFile(draft, 'again');
  await assert.rejects(pawl.fencedReplace(newer, draft, file, { strict: true }), /written by ana/);
  const set = await open(t).acquire([unique(), unique()]);
  await assert.rejects(pawl.fencedReplace(set, draft, file), pawl.InvalidArgumentError);
});
