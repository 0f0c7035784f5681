import assert from 'node:assert/strict';
import { stat } from 'node:fs/promises';
import { test } from 'node:test';
import * as pawl from 'pawl';
import pg from 'pg';
import { isFree, open, run, twoHolders, unique, urls } from './helpers.js';

function openPool(t) {
  const pool = new pg.Pool({ connectionString: urls.postgresql, max: 1 });
  t.after(() => pool.end());
  return pool;
}

async function connect(t, options) {
  const db = new pg.Client({ connectionString: urls.postgresql, ...options });
  await db.connect();
  t.after(() => db.end());
  return db;
}

for (const url of ['dir:guard', urls.redis, urls.postgresql, urls.etcd]) {
  test(`${url.split(':')[0]}: a guard refuses stale tokens`, async (t) => {
    const [older, newer] = await twoHolders(open(t));
    const guard = new pawl.Guard(url);
    const resource = unique();
    const bytes = Buffer.from([0, 255, 1]);

    assert.equal(await guard.get(resource), null);
    await Promise.all([guard.put(resource, older, ''), guard.put(resource, older, bytes)]);
    await guard.seal(resource, newer);
    await assert.rejects(guard.put(resource, older, 'late'), pawl.StaleTokenError);
    await assert.rejects(guard.seal(resource, { ...newer, name: 'b' }), pawl.WrongLockError);
    await assert.rejects(guard.seal(resource, { ...newer, token: 0 }), pawl.BadTokenError);

    const [record] = await Promise.all([guard.get(resource), guard.close(), guard.close()]);
    assert.deepEqual([record.data, record.token], [bytes, newer.token]);
    await assert.rejects(guard.get(resource), pawl.ClosedError);
  });
}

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

test("calls that wait in enter leave pool threads for the holder's file I/O", async (t) => {
  const lock = await open(t).acquire(unique());
  const guard = new pawl.Guard('dir:guard', { timeout: 60_000 });
  const enter = () => guard.enter(lock.name, lock, () => stat('.'));
  await Promise.all(Array.from({ length: 8 }, enter));
});

test('a fence admits only the latest holder to a protected table', async (t) => {
  const [older, newer] = await twoHolders(open(t));
  const pool = openPool(t);
  await pool.query('CREATE TABLE stock (id int PRIMARY KEY)');
  await run(process.env.PAWL_BIN, ['guard', 'install', urls.postgresql, '--protect', 'stock']);
  await pawl.fencedTransaction(pool, 'stock', newer, (db) =>
    db.query('INSERT INTO stock SELECT 1'),
  );

  // The fence refuses the first resource. With the second, the table's trigger refuses the row.
  for (const resource of ['stock', unique()]) {
    const write = pawl.fencedTransaction(pool, resource, older, (db) =>
      db.query('DELETE FROM stock'),
    );
    await assert.rejects(write, pawl.StaleTokenError);
  }

  const db = await connect(t);
  await db.query('BEGIN');
  await pawl.fence(db, 'stock', newer);
  assert.equal((await db.query('DELETE FROM stock')).rowCount, 1);
  await assert.rejects(pawl.fence(db, 'stock', older), pawl.StaleTokenError);

  await db.query('ROLLBACK; BEGIN');
  await pawl.fence(db, unique(), await pawl.transactionLock(db, unique()));
  assert.equal((await db.query('INSERT INTO stock SELECT 2')).rowCount, 1);
});

test('fencedTransaction reports a transaction that did not commit', async (t) => {
  const lock = await open(t).acquire(unique());
  const pool = openPool(t);
  const fenced = (callback) => pawl.fencedTransaction(pool, lock.name, lock, callback);

  await assert.rejects(
    fenced((db) => db.query('SELECT 1/0').catch(() => {})),
    /rolled back/,
  );
  await assert.rejects(fenced((db) => db.query('SELECT pg_terminate_backend(pg_backend_pid())')));
  assert.equal(await fenced(() => 7), 7);
});

test('work that outlasts fencedTransaction cannot use its connection', async (t) => {
  const lock = await open(t).acquire(unique());
  const leaked = await pawl.fencedTransaction(openPool(t), lock.name, lock, (db) => db);
  await assert.rejects(async () => leaked.query('SELECT 1'), pawl.InvalidArgumentError);
});

test('autocommit and pools are refused', async (t) => {
  const lock = await open(t).acquire(unique());
  for (const db of [await connect(t), openPool(t)]) {
    await assert.rejects(pawl.fence(db, lock.name, lock), pawl.InvalidArgumentError);
    for (const options of [{}, { timeout: 0 }, { mode: 'shared' }]) {
      await assert.rejects(pawl.transactionLock(db, 'a', options), pawl.InvalidArgumentError);
    }
  }
});

test('a transaction lock excludes clients and transactions until the commit', async (t) => {
  const [first, second] = [await connect(t), await connect(t)];
  await first.query('BEGIN');
  await second.query('BEGIN');
  const { name, token } = await pawl.transactionLock(first, unique());

  assert.equal(await isFree(open(t, urls.postgresql), name), false);
  await assert.rejects(pawl.transactionLock(second, name, { timeout: 0 }), pawl.BusyError);
  await assert.rejects(pawl.transactionLock(second, name, { timeout: 20 }), pawl.TimeoutError);
  await first.query('COMMIT');
  assert.ok((await pawl.transactionLock(second, name)).token > token);

  await first.query('BEGIN ISOLATION LEVEL SERIALIZABLE');
  await assert.rejects(pawl.transactionLock(first, unique()), pawl.UnsafeError);
});

test('a transaction lock returns its exact token in binary mode', async (t) => {
  const name = unique();
  let previous = 0;
  for (const binary of [false, true, true, false]) {
    const db = await connect(t, { binary });
    await db.query('BEGIN');
    const { token } = await pawl.transactionLock(db, name);
    await db.query('COMMIT');
    assert.ok(token > previous);
    previous = token;
  }
});

test("the README's code runs", async (t) => {
  const pool = openPool(t);
  await pool.query('CREATE TABLE accounts AS SELECT 7 AS id, 0 AS cents');
  const env = { DATABASE_URL: urls.postgresql, PAWL_URL: urls.file };
  await run(process.execPath, ['readme.js'], env);
  assert.deepEqual((await pool.query('TABLE accounts')).rows, [{ id: 7, cents: 6 }]);
});

test('the payment example charges once', async (t) => {
  await openPool(t).query('CREATE TABLE payments (id text PRIMARY KEY, cents bigint NOT NULL)');
  const pay = () => run(process.execPath, ['payment.mjs', urls.redis, urls.postgresql, '4', '995']);
  const outputs = await Promise.all([pay(), pay()]);
  assert.deepEqual(outputs.sort(), ['already charged\n', 'charging 995 cents for payment 4\n']);
});
