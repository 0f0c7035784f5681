// Charges a payment once, even if the request is duplicated or a worker stalls.
//
//   npm install pg PATH/TO/pawl-lock-*.tgz          in a project with a copy of this file
//   pawl init DATABASE
//   psql DATABASE -c 'CREATE TABLE payments (id text PRIMARY KEY, cents bigint NOT NULL)'
//   node payment.mjs LOCKS DATABASE ID CENTS
//
// The lock serializes the workers, and the database refuses a stale worker's write. A lock cannot
// undo a request to the bank, so that request also carries the payment ID as an idempotency key.
import { Client, fence, LockLostError, StaleTokenError } from 'pawl-lock';
import pg from 'pg';

if (process.argv.length !== 6) {
  console.error('usage: node payment.mjs LOCKS DATABASE ID CENTS');
  process.exit(2);
}

const [locksUrl, connectionString, id, cents] = process.argv.slice(2);
const locks = new Client(locksUrl);
const pool = new pg.Pool({ connectionString });
const payment = `payment:${id}`;

// Simulates a request to the bank.
async function charge({ idempotencyKey, signal }) {
  signal.throwIfAborted();
  console.log(`charging ${cents} cents for payment ${idempotencyKey}`);
}

// Runs one query in a fenced transaction.
async function fencedQuery(lock, text, values) {
  const db = await pool.connect();
  try {
    await db.query('BEGIN');
    await fence(lock, 'postgresql', (statement) => db.query(statement));
    const result = await db.query(text, values);
    await db.query('COMMIT');
    return result;
  } catch (error) {
    await db.query('ROLLBACK');
    throw error;
  } finally {
    db.release();
  }
}

async function pay(lock) {
  // Fence the read too, so that no earlier holder can write after it.
  const { rowCount } = await fencedQuery(lock, 'SELECT FROM payments WHERE id = $1', [id]);
  if (rowCount > 0) {
    console.log('already charged');
    return;
  }

  await charge({ idempotencyKey: id, signal: lock.signal });
  await fencedQuery(lock, 'INSERT INTO payments VALUES ($1, $2)', [id, cents]);
}

try {
  await locks.request(payment, pay);
} catch (error) {
  if (!(error instanceof StaleTokenError || error instanceof LockLostError)) throw error;
  console.error(`${error.message}; it is safe to retry`);
  process.exitCode = 1;
} finally {
  await pool.end();
}
