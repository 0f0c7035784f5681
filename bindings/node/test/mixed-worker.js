// The Node.js worker of the cross-language tests. bindings/mixed describes the protocols.
import { once } from 'node:events';
import { createInterface } from 'node:readline';
import { Client, LockLostError, sqlStore, StaleTokenError, UnreachableError } from 'pawl-lock';
import pg from 'pg';

const [role, lockUrl, connectionString] = process.argv.slice(2);
const locks = new Client(lockUrl, { ttl: role === 'contend' ? 1000 : 45000 });
const db = new pg.Client({ connectionString });
const store = sqlStore('postgresql', (statement) => db.query(statement));
const input = createInterface({ input: process.stdin }).on('close', () => process.exit());
const lines = input[Symbol.asyncIterator]();

async function fenced(lock, work) {
  await db.query('BEGIN');
  await store.fence(lock);
  await work();
  await db.query('COMMIT');
}

async function increment(lock) {
  try {
    const { rows } = await db.query('SELECT amount FROM balance');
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

async function serve(lock) {
  const cancelled = once(lock.signal, 'abort');
  await increment(lock);
  await cancelled;
  console.log(`cancelled ${lock.token}`);
  await increment(lock);
}

if (role === 'relay') {
  input.removeAllListeners('close');
  const { value: ticket } = await lines.next();
  console.log(await locks.request('relay', { ticket }, (lock) => lock.detach(600_000)));
  process.exit();
}

await db.connect();
if (role === 'lead') {
  await locks.lead('node', { seal: store, label: 'candidate' }, serve);
} else if (role === 'follow') {
  for await (const leader of locks.watchLeader('node', { interval: 100 })) {
    if (leader) console.log(`${leader.label} ${leader.token}`);
  }
} else {
  const errorsAfterPause = [LockLostError, StaleTokenError, UnreachableError];
  for (;;) {
    try {
      await locks.request('balance', { seal: store }, increment);
    } catch (error) {
      if (!errorsAfterPause.includes(error.constructor)) throw error;
    }
  }
}
