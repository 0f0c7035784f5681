// mixed-worker.js LOCK_URL POSTGRESQL_URL: the Node.js worker of bindings/mixed.
import { createInterface } from 'node:readline';
import { Client, fence, LockLostError, StaleTokenError, UnreachableError } from 'pawl-lock';
import pg from 'pg';

const locks = new Client(process.argv[2], { ttl: 1000 });
const db = new pg.Client({ connectionString: process.argv[3] });
const input = createInterface({ input: process.stdin }).on('close', () => process.exit());
const lines = input[Symbol.asyncIterator]();

async function fenced(lock, work) {
  await db.query('BEGIN');
  await fence(lock, 'postgresql', (statement) => db.query(statement));
  const result = await work();
  await db.query('COMMIT');
  return result;
}

async function increment(lock) {
  try {
    const { rows } = await fenced(lock, () => db.query('SELECT amount FROM balance'));
    console.log(`read ${lock.token}`);
    await lines.next();

    await fenced(lock, async () => {
      await db.query('UPDATE balance SET amount = $1', [Number(rows[0].amount) + 1]);
      await db.query("INSERT INTO ledger(token, language) VALUES ($1, 'node')", [lock.token]);
    });
    console.log(`ok ${lock.token}`);
  } catch (error) {
    if (!(error instanceof StaleTokenError)) throw error;
    await db.query('ROLLBACK');
    console.log(`stale ${lock.token}`);
  }
}

await db.connect();
const errorsAfterPause = [LockLostError, UnreachableError];
for (;;) {
  try {
    await locks.request('balance', increment);
  } catch (error) {
    if (!errorsAfterPause.includes(error.constructor)) throw error;
  }
}
