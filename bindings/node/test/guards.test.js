import assert from 'node:assert/strict';
import { realpath } from 'node:fs/promises';
import { test } from 'node:test';
import * as pawl from 'pawl-lock';
import { open, twoHolders, unique, urls } from './helpers.js';

test('a path lock reports its real path', async (t) => {
  const name = `./${unique()}`;
  const lock = await open(t, 'file:').acquire([name, `${name}2`]);
  const expected = [await realpath(name), await realpath(`${name}2`)];
  assert.deepEqual(lock.grants.map((grant) => grant.name), expected);
});

for (const url of ['dir:guard', urls.mem, urls.redis, urls.postgresql, urls.etcd]) {
  test(`${url.split(':')[0]}: a guard refuses stale tokens`, async (t) => {
    const [older, newer] = await twoHolders(open(t));
    const guard = new pawl.Guard(url);
    const resource = unique();
    const bytes = Buffer.from([0, 255, 1]);

    assert.equal(await guard.get(resource), null);
    await Promise.all([guard.put(resource, older, ''), guard.put(resource, older, bytes)]);
    await guard.seal(resource, newer);
    await assert.rejects(guard.put(resource, older, 'late'), {
      name: 'StaleTokenError',
      lockName: older.name,
    });
    await assert.rejects(guard.seal(resource, { ...newer, name: 'b' }), pawl.WrongLockError);
    await assert.rejects(guard.seal(resource, { ...newer, token: 0 }), pawl.BadTokenError);

    const [record] = await Promise.all([guard.get(resource), guard.close(), guard.close()]);
    assert.deepEqual([record.data, record.token], [bytes, newer.token]);
    await assert.rejects(guard.get(resource), pawl.ClosedError);
  });
}

test("a guard refuses a local lock after a server's lock", async (t) => {
  const guard = new pawl.Guard(urls.postgresql);
  t.after(() => guard.close());
  const remote = await open(t).acquire(unique());
  const local = await open(t, urls.file).acquire(remote.name);

  await guard.put(remote.name, remote, 'a');
  await assert.rejects(guard.put(remote.name, local, 'b'), pawl.WrongLockError);
});

test('enter blocks other writers until the callback ends', async (t) => {
  const [older, newer] = await twoHolders(open(t));
  const guard = new pawl.Guard('dir:guard');
  const impatient = new pawl.Guard('dir:guard', { timeout: 50 });

  await guard.enter('a', older, () =>
    assert.rejects(impatient.seal('a', newer), pawl.TimeoutError),
  );
  await guard.seal('a', newer);
  await assert.rejects(guard.enter('a', older, assert.fail), pawl.StaleTokenError);
});
