// The cases that every SQL library must pass, with the line that the README gives for it.
import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';
import Database from 'libsql';
import mysql from 'mysql2/promise';
import * as pawl from 'pawl-lock';
import pg from 'pg';
import { open, twoHolders, unique, urls } from './helpers.js';

const README = readFileSync(new URL('node_modules/pawl-lock/README.md', import.meta.url), 'utf8');
const ODD_NAMES = ["'\\", '"`;--', '? $1 :a @a %s $$', 'é🔒\n', 'A', 'a', 'a ', 'x'.repeat(512)];

// Evaluates the README's line for a library. `scope` has the variables that the line uses.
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
    const url = process.env.PAWL_TEST_MYSQL;
    const db = await mysql.createConnection(url);
    await db.query('DROP TABLE IF EXISTS pawl_fence, counter');
    return { url, query: async (s) => (await db.query(s))[0], close: () => db.end() };
  },

  async sqlite() {
    const url = `${unique().replace(':', '-')}.db`;
    const db = new Database(url);
    return { url, query: async (s) => db.prepare(s).all(), close: () => db.close() };
  },
};

// `connect` receives the database's URL, and returns:
//   pool          what the README's line uses as `tx` outside of a transaction
//   scope         other variables of that line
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

    const [older, newer] = await twoHolders(open(t));
    const count = async () => (await database.query('SELECT n FROM counter'))[0].n;
    const run = (tx) => readmeLine(library, { tx, ...db.scope });

    // With a synchronous driver, the transaction must be synchronous too.
    const write = async (lock) =>
      db.transaction((tx) => {
        const pending = pawl.fence(lock, dialect, run(tx));
        return pending ? pending.then(() => db.increment(tx)) : db.increment(tx);
      });

    await t.test('a database without the fence is reported', async () => {
      await assert.rejects(write(older), pawl.UnsafeError);
    });

    await t.test('install can be repeated, and current tokens write', async () => {
      await pawl.install(dialect, run(db.pool));
      await write(older);
      await pawl.install(dialect, run(db.pool));
      await write(newer);
      await write({ name: newer.name, token: String(newer.token) });
      assert.equal(await count(), 3);
    });

    await t.test('stale and local tokens change nothing', async () => {
      const local = await open(t, urls.mem).acquire(newer.name);
      await assert.rejects(write(older), (e) => e instanceof pawl.StaleTokenError && !!e.cause);
      await assert.rejects(write(local), pawl.WrongLockError);
      assert.equal(await count(), 3);
    });

    await t.test('a pool is refused', async () => {
      const fence = async () => pawl.fence(newer, dialect, run(db.pool));
      await assert.rejects(fence, { name: 'InvalidArgumentError', message: /no transaction/ });
    });

    await t.test('a seal refuses a transaction', async () => {
      const seal = async () => db.transaction((tx) => pawl.seal(newer, dialect, run(tx)));
      await assert.rejects(seal, { name: 'InvalidArgumentError', message: /transaction is open/ });
    });

    await t.test('a seal refuses earlier holders, whatever the name', async () => {
      for (const [index, name] of ODD_NAMES.entries()) {
        // The tokens fall, so two names that shared a fence would be refused.
        const token = newer.token - index;
        await pawl.seal({ name, token }, dialect, run(db.pool));
        await assert.rejects(write({ name, token: token - 1 }), pawl.StaleTokenError);
      }
    });

    if (dialect !== 'postgresql') return;

    await t.test("a protected table's refusal is typed", async () => {
      await database.query(`SELECT pawl.protect('counter', '${newer.name}')`);
      await write(newer);
      await assert.rejects(
        db.transaction(db.increment),
        (error) => pawl.refusal(error) instanceof pawl.BadTokenError,
      );
      assert.equal(await count(), 4);
    });
  });
}
