// The cases that every SQL library must pass, with the line that the README gives for it.
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';
import Database from 'libsql';
import mysql from 'mysql2/promise';
import * as pawl from 'pawl-lock';
import pg from 'pg';
import { open, twoHolders, unique, urls } from './helpers.js';
import { testStore } from './stores.js';

const README = readFileSync(new URL('node_modules/pawl-lock/README.md', import.meta.url), 'utf8');
const NO_TRANSACTION = { name: 'InvalidArgumentError', message: /no transaction/ };
const ODD_NAMES = ["'\\", '"`;--', '? $1 :a @a %s $$', 'é🔒\n', 'A', 'a', 'a ', 'x'.repeat(512)];

// Evaluates the README's line for a library. `scope` has the variables that it uses.
export function readmeLine(library, scope) {
  const [, code] = README.match(new RegExp(`^\\| ${library} \\| \`(.*)\` \\|$`, 'm'));
  return new Function(...Object.keys(scope), `return ${code}`)(...Object.values(scope));
}

// Each function creates a database without pawl's objects, and connects to it independently of the
// library under test. `query` returns rows.
export const databases = {
  async postgresql() {
    const url = new URL(urls.postgresql);
    url.pathname = unique().replace(/\W/g, '_');

    const server = new pg.Pool({ connectionString: urls.postgresql });
    await server.query(`CREATE DATABASE ${url.pathname.slice(1)}`);
    await server.end();

    const db = new pg.Pool({ connectionString: url.href });
    return { url: url.href, query: async (s) => (await db.query(s)).rows, close: () => db.end() };
  },

  async mariadb() {
    const url = new URL(process.env.PAWL_TEST_MYSQL);
    const db = await mysql.createConnection(url.href);
    url.pathname = unique().replace(/\W/g, '_');
    await db.query(`CREATE DATABASE ${url.pathname.slice(1)}`);
    await db.query(`USE ${url.pathname.slice(1)}`);
    return { url: url.href, query: async (s) => (await db.query(s))[0], close: () => db.end() };
  },

  async sqlite() {
    const url = `${unique().replace(':', '-')}.db`;
    const db = new Database(url);
    return { url, query: async (s) => db.prepare(s).all(), close: () => db.close() };
  },
};

// `connect` receives the database's URL, and returns:
//   pool          what the README's line uses as `db`
//   transaction   runs a callback with `tx`, and commits unless it fails
//   increment     adds 1 to counter.n in `tx`, with the library's own query builder if it has one
//   close
export function testLibrary(library, dialect, connect, options = {}) {
  test(`${library} fences ${dialect}`, options, async (t) => {
    const database = await databases[dialect]();
    const db = await connect(database.url);
    t.after(() => Promise.all([db.close(), database.close()]));
    await database.query('CREATE TABLE counter (id int PRIMARY KEY, n int NOT NULL)');
    await database.query('INSERT INTO counter VALUES (1, 0)');

    const client = open(t);
    const [older, newer] = await twoHolders(client);
    const count = async () => (await database.query('SELECT n FROM counter'))[0].n;
    const run = readmeLine(library, { db: db.pool });
    const store = pawl.sqlStore(dialect, run);

    // With a synchronous driver, the transaction must be synchronous too.
    const write = async (lock) =>
      db.transaction((tx) => {
        const pending = store.fence(lock, tx);
        return pending ? pending.then(() => db.increment(tx)) : db.increment(tx);
      });

    await t.test('a database without the fence is reported', async () => {
      await assert.rejects(write(older), pawl.UnsafeError);
      await assert.rejects(client.lead(unique(), { seal: store }, assert.fail), pawl.UnsafeError);
    });

    await t.test('install can be repeated, and current tokens write', async () => {
      await store.install();
      await store.seal(older);
      await write(older);
      await store.install();
      await store.seal(newer);
      await write(newer);
      await assert.rejects(write(older), (e) => e instanceof pawl.StaleTokenError && !!e.cause);
      assert.equal(await count(), 2);
    });

    await testStore(t, store, write, count);

    await t.test('a pool is refused', async () => {
      await assert.rejects(async () => store.fence(newer), NO_TRANSACTION);
    });

    await t.test('a seal refuses a transaction', async () => {
      const seal = async () =>
        db.transaction((tx) => pawl.sqlStore(dialect, (s) => run(s, tx)).seal(newer));
      await assert.rejects(seal, { name: 'InvalidArgumentError', message: /transaction is open/ });
    });

    await t.test('a seal refuses earlier holders, whatever the name', async () => {
      for (const [index, name] of ODD_NAMES.entries()) {
        // The tokens fall, so two names that shared a fence would be refused.
        const token = newer.token - index;
        await store.seal({ ...newer, name, token });
        await assert.rejects(write({ ...newer, name, token: token - 1 }), pawl.StaleTokenError);
      }
    });

    if (dialect === 'sqlite') return;

    await t.test('a function that ignores the transaction is refused', async () => {
      const careless = pawl.sqlStore(dialect, (s) => run(s));
      await assert.rejects(
        db.transaction((tx) => careless.fence(newer, tx)),
        NO_TRANSACTION,
      );
    });

    await t.test('more requests than the pool has connections lose no update', async () => {
      const name = unique();
      const before = await count();
      async function deposit(lock) {
        const n = await count();
        await db.transaction(async (tx) => {
          await store.fence(lock, tx);
          await run(`UPDATE counter SET n = ${n + 1}`, tx);
        });
      }

      await Promise.all(
        Array.from({ length: 20 }, () => client.request(name, { seal: store }, deposit)),
      );
      await Promise.all(
        Array.from({ length: 20 }, () => client.request(unique(), { seal: store }, write)),
      );
      assert.equal(await count(), before + 40);
    });

    await t.test('a snapshot from before the seal of another connection is refused', async () => {
      const name = unique();
      async function lockAfterReading(tx) {
        if (dialect === 'postgresql')
          await run('SET TRANSACTION ISOLATION LEVEL REPEATABLE READ', tx);
        await run('SELECT n FROM counter', tx);
        await client.request(name, { seal: store }, (lock) => store.fence(lock, tx));
      }

      for (const snapshot of ['without a fence', 'with a lower fence']) {
        await assert.rejects(db.transaction(lockAfterReading), pawl.InvalidArgumentError, snapshot);
      }
    });

    if (dialect !== 'postgresql') return;

    await t.test('a seal repeats only the statement that could not be serialized', async () => {
      const fail = () => run("DO 'BEGIN RAISE serialization_failure; END'");
      let calls = 0;
      const flaky = pawl.sqlStore(dialect, (s) => (calls++ % 2 === 0 ? fail() : run(s)));
      await client.request(unique(), { seal: flaky }, write);
      assert.equal(calls, 4);

      const failing = t.mock.fn(fail);
      await assert.rejects(pawl.sqlStore(dialect, failing).seal(newer));
      assert.equal(failing.mock.callCount(), 10);
    });

    await t.test("a protected table's refusal is typed", async () => {
      const before = await count();
      await database.query(`SELECT pawl.protect('counter', '${newer.name}')`);
      await write(newer);
      await assert.rejects(
        db.transaction(db.increment),
        (error) => pawl.classify(error) instanceof pawl.BadTokenError,
      );
      assert.equal(await count(), before + 1);
    });
  });
}
