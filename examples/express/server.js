// Collects money from a bank's API into an account. Any number of these servers can run at once.
//
//   npm install PATH/TO/pawl-lock-*.tgz
//   pawl init "$DATABASE_URL"
//   psql "$DATABASE_URL" -c 'CREATE TABLE accounts (id bigint PRIMARY KEY, balance bigint NOT NULL)'
//   LOCK_URL=redis://cache BANK_URL=https://bank.example/collect PORT=3000 node server.js
//
// The lock lets one request at a time work on an account. A server can pause and lose its lock
// between the read and the write. The fence then makes the database refuse that write, and pawl
// logs the loss.
import { eq } from 'drizzle-orm';
import { drizzle } from 'drizzle-orm/node-postgres';
import { bigint, pgTable } from 'drizzle-orm/pg-core';
import express from 'express';
import * as pawl from 'pawl-lock';
import { register } from 'prom-client';

const accounts = pgTable('accounts', {
  id: bigint({ mode: 'number' }).primaryKey(),
  balance: bigint({ mode: 'number' }).notNull(),
});

const db = drizzle(process.env.DATABASE_URL);
const store = pawl.sqlStore('postgresql', (statement, tx = db) => tx.execute(statement));

// PostgreSQL ends the session of a paused holder. Without listeners, that would end this process.
db.$client.on('connect', (client) => client.on('error', (error) => console.warn(error.message)));
db.$client.on('error', () => {}); // the client's listener has logged it

const locks = new pawl.Client(process.env.LOCK_URL, { ttl: 2000 });
pawl.registerMetrics(register);

async function askBank() {
  const reply = await fetch(process.env.BANK_URL);
  if (!reply.ok) throw new Error(`the bank replied with status ${reply.status}`);
  return Number(await reply.text());
}

async function collect(lock, id) {
  const row = eq(accounts.id, id);
  const [account] = await db.select().from(accounts).where(row);
  if (!account) return null;

  // No transaction is open during this slow call.
  const amount = await askBank();
  const balance = account.balance + amount;

  try {
    await db.transaction(async (tx) => {
      await store.fence(lock, tx);
      await tx.update(accounts).set({ balance }).where(row);
    });
  } catch (error) {
    if (error instanceof pawl.StaleTokenError) console.log(`refused ${amount}: ${error.message}`);
    throw error;
  }
  console.log(`credited ${amount}`);
  return { id, balance };
}

const app = express();

app.post('/accounts/:id/collect', async (request, response) => {
  const id = Number(request.params.id);
  if (!Number.isSafeInteger(id)) return response.sendStatus(404);

  // After the seal, no earlier holder can change what `collect` reads.
  const options = { seal: store, timeout: 10_000 };
  const account = await locks.request(`account:${id}`, options, (lock) => collect(lock, id));
  if (account) response.json(account);
  else response.sendStatus(404);
});

app.get('/metrics', async (request, response) => {
  response.type(register.contentType).send(await register.metrics());
});

app.use((error, request, response, next) => {
  if (error instanceof pawl.PawlError) response.status(503).json({ code: error.code });
  else next(error);
});

app.listen(process.env.PORT, '127.0.0.1');
