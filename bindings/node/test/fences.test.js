import assert from 'node:assert/strict';
import { test } from 'node:test';
import { createClient as createLibsql } from '@libsql/client';
import { drizzle as drizzleLibsql } from 'drizzle-orm/libsql';
import * as mysqlCore from 'drizzle-orm/mysql-core';
import { drizzle as drizzleMysql } from 'drizzle-orm/mysql2';
import { drizzle as drizzlePg } from 'drizzle-orm/node-postgres';
import * as pgCore from 'drizzle-orm/pg-core';
import { sql } from 'drizzle-orm/sql';
import * as sqliteCore from 'drizzle-orm/sqlite-core';
import { Cluster, Redis } from 'ioredis';
import Knex from 'knex';
import KnexBetterSqlite3 from 'knex/lib/dialects/better-sqlite3/index.js';
import Database from 'libsql';
import mysql from 'mysql2/promise';
import * as pawl from 'pawl-lock';
import pg from 'pg';
import { createClient, createCluster } from 'redis';
import { DataTypes, Sequelize, UniqueConstraintError } from 'sequelize';
import { databases, readmeLine, testLibrary } from './fences.js';
import { WINDOWS, open, run, runProgram, twoHolders, unique, until, urls } from './helpers.js';
import { testStore } from './stores.js';

const GRANT = { name: 'a', token: 1, backend: 'redis' };
const INCREMENT = 'UPDATE counter SET n = n + 1';

function driver(pool, checkOut) {
  async function transaction(callback) {
    const tx = await checkOut();
    try {
      await tx.query('BEGIN');
      await callback(tx);
      await tx.query('COMMIT');
    } catch (error) {
      await tx.query('ROLLBACK');
      throw error;
    } finally {
      tx.release();
    }
  }
  return { pool, transaction, increment: (tx) => tx.query(INCREMENT), close: () => pool.end() };
}

testLibrary('pg', 'postgresql', (connectionString) => {
  const pool = new pg.Pool({ connectionString });
  return driver(pool, () => pool.connect());
});
testLibrary('mysql2/promise', 'mariadb', (url) => {
  const pool = mysql.createPool(url);
  return driver(pool, () => pool.getConnection());
});
testLibrary('libsql, better-sqlite3', 'sqlite', (path) => {
  const db = new Database(path);
  return {
    pool: db,
    transaction: (callback) => db.transaction(callback)(db),
    increment: (tx) => tx.exec(INCREMENT),
    close: () => db.close(),
  };
});

function drizzle(db, counter, close) {
  return {
    pool: db,
    transaction: (callback) => db.transaction(callback),
    increment: (tx) => tx.update(counter).set({ n: sql`n + 1` }),
    close,
  };
}

testLibrary('Drizzle', 'postgresql', (url) => {
  const db = drizzlePg(url);
  return drizzle(db, pgCore.pgTable('counter', { n: pgCore.integer() }), () => db.$client.end());
});
testLibrary('Drizzle', 'mariadb', (url) => {
  const pool = mysql.createPool(url);
  const counter = mysqlCore.mysqlTable('counter', { n: mysqlCore.int() });
  return drizzle(drizzleMysql(pool), counter, () => pool.end());
});
testLibrary('Drizzle on SQLite', 'sqlite', (path) => {
  const client = createLibsql({ url: `file:${path}` });
  const counter = sqliteCore.sqliteTable('counter', { n: sqliteCore.integer() });
  return drizzle(drizzleLibsql(client), counter, () => client.close());
});

// libsql has the API of better-sqlite3, and installs without a long build.
class KnexLibsql extends KnexBetterSqlite3 {
  _driver() {
    return Database;
  }
}

const knexSettings = {
  postgresql: (connection) => ({ client: 'pg', connection }),
  mariadb: (connection) => ({ client: 'mysql2', connection }),
  sqlite: (filename) => ({ client: KnexLibsql, connection: { filename }, useNullAsDefault: true }),
};

for (const dialect of Object.keys(databases)) {
  testLibrary('Knex', dialect, (url) => {
    const knex = Knex(knexSettings[dialect](url));
    return {
      pool: knex,
      transaction: (callback) => knex.transaction(callback),
      increment: (tx) => tx('counter').increment('n'),
      close: () => knex.destroy(),
    };
  });

  const prisma = async (url) => (await import('./prisma/prisma.js')).connect(dialect, url);
  testLibrary('Prisma', dialect, prisma, { skip: !process.env.PAWL_TEST_FULL && 'needs --full' });
}

// On SQLite, Sequelize needs the sqlite3 package, which takes minutes to build.
for (const dialect of ['postgresql', 'mariadb']) {
  testLibrary('Sequelize', dialect, (url) => {
    const sequelize = new Sequelize(url, { logging: false });
    const options = { tableName: 'counter', timestamps: false };
    const counter = sequelize.define('counter', { n: DataTypes.INTEGER }, options);
    return {
      pool: sequelize,
      transaction: (callback) => sequelize.transaction(callback),
      increment: (transaction) => counter.increment('n', { where: {}, transaction }),
      close: () => sequelize.close(),
    };
  });
}

const cluster = process.env.PAWL_TEST_REDIS_CLUSTER;
const redisClients = [
  ['ioredis', 'one server', () => new Redis(urls.redis, readmeLine("ioredis's `Redis`", {}))],
  ['ioredis', 'a cluster', () => new Cluster([cluster], readmeLine("ioredis's `Cluster`", {}))],
  ['node-redis', 'one server', () => createClient({ url: urls.redis }).connect()],
  ['node-redis', 'a cluster', () => createCluster({ rootNodes: [{ url: cluster }] }).connect()],
];

for (const [library, server, connect] of redisClients) {
  test(`${library} fences a script on ${server}`, async (t) => {
    const redis = await connect();
    t.after(() => (library === 'ioredis' ? redis.quit() : redis.close()));
    const send = readmeLine(library, { redis });
    const store = pawl.redisStore(send);
    const script = 'assert(#KEYS + #ARGV == 2) return redis.call("INCRBY", KEYS[1], ARGV[1])';

    // Several names reach several nodes.
    for (let i = 0; i < 8; i++) {
      const [older, newer] = await twoHolders(open(t));
      const key = `{${newer.name}}:n`;
      const add = (lock) => pawl.fencedEval(lock, script, [key], ['5'], send);

      await store.seal(older);
      assert.equal(await add(older), 5);
      await store.seal(newer);
      await assert.rejects(add(older), pawl.StaleTokenError);
      assert.equal(await add(newer), 10);
    }

    await t.test('a script whose reply is lost runs once', async () => {
      redis.on('error', () => {});
      const lock = await open(t).acquire(unique(), { seal: store });
      const key = `{${lock.name}}:runs`;
      const losing = "if redis.call('INCR', KEYS[1]) == 1 then return string.rep('x', 5e6) end";
      await assert.rejects(pawl.fencedEval(lock, losing, [key], [], send));
      await until(() => redis.get(key).catch(() => false));
      assert.equal(await redis.get(key), '1');
    });

    if (server !== 'a cluster') {
      const key = unique();
      const write = (lock) => pawl.fencedEval(lock, script, [key], ['1'], send);
      return testStore(t, store, write, async () => Number(await redis.get(key)));
    }

    const elsewhere = pawl.fencedEval(GRANT, script, ['b'], ['5'], send);
    await assert.rejects(elsewhere, { name: 'InvalidArgumentError', message: /hash tag/ });
  });
}

test('a run function that hides its result or only builds a query is refused', async () => {
  const lock = GRANT;
  const refused = { name: 'InvalidArgumentError', message: /must execute/ };

  // Callback APIs and Redis pipelines also return an object before the server has replied.
  const build = (statement) => sql.raw(statement);
  for (const lazy of [() => {}, async () => {}, build, async (statement) => build(statement)]) {
    for (const dialect of Object.keys(databases)) {
      await assert.rejects(async () => pawl.sqlStore(dialect, lazy).fence(lock), refused);
      await assert.rejects(async () => pawl.sqlStore(dialect, lazy).seal(lock), refused);
    }
    await assert.rejects(pawl.sqlStore('mysql', lazy).install(), refused);
    await assert.rejects(pawl.redisStore(lazy).seal(lock), refused);
  }

  const db = new Database(':memory:');
  const store = pawl.sqlStore('sqlite', (s) => void db.exec(s));
  store.install();
  assert.throws(() => pawl.sqlStore('sqlite', (s) => db.prepare(s)).seal(lock), refused);
  store.seal(lock);
  db.transaction(() => store.fence(lock))();
});

test('a fence without await ends the process before the write', async () => {
  for (const call of ["sqlStore('postgresql', run).fence(lock)", 'redisStore(run).seal(lock)']) {
    const program = `
      const [lock, run] = [${JSON.stringify(GRANT)}, async () => 1];
      process.on('unhandledRejection', (error) => {
        console.log(error.message);
        process.exit(0);
      });
      const later = require('node:timers').setImmediate;
      globalThis.setImmediate = () => {}; // like the fake timers of Jest and Vitest
      require('pawl-lock').${call};
      later(later, () => console.log('written'));`;
    const output = await runProgram(program);
    assert.match(output, /^a fence was called without `await`\s*$/);
  }
});

test('a missing transaction is named although MySQL cannot prepare a savepoint', async () => {
  async function prepare(statement) {
    if (!statement.includes('SAVEPOINT')) return 1;
    throw new Error('This command is not supported in the prepared statement protocol yet');
  }
  await assert.rejects(pawl.sqlStore('mysql', prepare).fence(GRANT), /no transaction is open/);
});

test('MySQL takes two requests, or three if the library hides its state', async (t) => {
  const database = await databases.mariadb();
  const db = await mysql.createConnection(database.url);
  t.after(() => Promise.all([db.end(), database.close()]));
  const store = pawl.sqlStore('mysql', (s) => db.query(s));
  await store.install();
  await store.seal(GRANT);
  await db.beginTransaction();

  for (const [convert, expected] of [
    [(result) => result, 2],
    [() => 1, 3],
  ]) {
    const execute = t.mock.fn((s) => db.query(s).then(convert));
    await pawl.sqlStore('mysql', execute).fence(GRANT);
    assert.equal(execute.mock.callCount(), expected);
  }
});

test('invalid grants and dialects are refused before any statement', async () => {
  const store = pawl.sqlStore('mysql', assert.fail);
  const fence = (token) => store.fence({ ...GRANT, token });
  for (const token of [undefined, '', '1e3', '1; --', 1.5, 2 ** 53, '9007199254740993']) {
    await assert.rejects(fence(token), TypeError);
  }
  await assert.rejects(fence('0'), pawl.BadTokenError);
  assert.throws(() => pawl.sqlStore('oracle', assert.fail), TypeError);
  for (const backend of [undefined, null, '']) {
    await assert.rejects(store.fence({ ...GRANT, backend }), /UNKNOWN_BACKEND/);
  }
});

test('classify finds a refusal in any wrapper, and nothing in other errors', () => {
  const inner = new Error('pawl: stale token 1');
  const wrappers = [
    new Error('a', { cause: inner }),
    new AggregateError([new Error('b'), inner]),
    new UniqueConstraintError({ message: 'Validation error', parent: inner }), // as on SQLite
  ];
  for (const error of wrappers) assert.ok(pawl.classify(error) instanceof pawl.StaleTokenError);

  const typed = pawl.classify(inner);
  assert.equal(pawl.classify(new Error('a', { cause: typed })), typed);

  const cycle = new Error('deadlock detected');
  cycle.cause = cycle;
  for (const error of [cycle, undefined, null, 7]) assert.equal(pawl.classify(error), null);
});

test('the install scripts run as they are', async (t) => {
  const [older, newer] = await twoHolders(open(t));
  const connectors = {
    postgresql: (connectionString) => new pg.Pool({ connectionString }),
    mariadb: (uri) => mysql.createPool({ uri, multipleStatements: true }),
  };

  for (const [dialect, connect] of Object.entries(connectors)) {
    const database = await databases[dialect]();
    const db = connect(database.url);
    t.after(() => Promise.all([db.end(), database.close()]));

    await db.query(pawl.installSql(dialect));
    const { seal } = pawl.sqlStore(dialect, (statement) => db.query(statement));
    await seal(newer);
    await assert.rejects(seal(older), pawl.StaleTokenError);
  }
});

test("a helper's nested transaction does not end the fence", async (t) => {
  const [older, newer] = await twoHolders(open(t));
  const connection = { connectionString: urls.postgresql, lock_timeout: 50 };
  const db = drizzlePg({ connection });
  t.after(() => db.$client.end());
  const store = pawl.sqlStore('postgresql', (s, tx = db) => tx.execute(s));
  await store.seal(older);

  await db.transaction(async (tx) => {
    await store.fence(older, tx);
    await tx.transaction((nested) => nested.execute('SELECT 1'));
    await assert.rejects(store.seal(newer), (error) => error.cause.code === '55P03');
  });
});

test("the README's code runs", async (t) => {
  const database = await databases.postgresql();
  t.after(database.close);
  await database.query('CREATE TABLE accounts AS SELECT 7 AS id, 0 AS cents');

  const env = { DATABASE_URL: database.url, REDIS_URL: urls.redis, PAWL_URL: urls.file };
  env.NODE_TEST_CONTEXT = undefined; // the README's own test must report as text
  const { bun, deno } = process.versions;
  const runner = bun ? 'test' : deno ? 'test --allow-all' : '';
  const output = await (WINDOWS
    ? run(process.execPath, ['readme.js'], env)
    : run('sh', ['-c', `"$0" ${runner} ./readme.js 2>&1`, process.execPath], env));
  assert.match(output, /pass 1$| 1 pass/m);

  const rows = [
    { id: 7, cents: 5 },
    { id: 8, cents: 1 },
  ];
  assert.deepEqual(await database.query('SELECT * FROM accounts ORDER BY id'), rows);
  assert.deepEqual(new Database('shop.db').prepare('SELECT * FROM accounts').all(), [rows[0]]);
});
