// Prisma is slow to install, so ../fences.test.js imports this file only with PAWL_TEST_FULL=1.
import { writeFileSync } from 'node:fs';
import { fileURLToPath } from 'node:url';
import { PrismaLibSql } from '@prisma/adapter-libsql';
import { PrismaMariaDb } from '@prisma/adapter-mariadb';
import { PrismaPg } from '@prisma/adapter-pg';
import { run } from '../helpers.js';

const adapters = {
  postgresql: (connectionString) => new PrismaPg({ connectionString }),
  mariadb: (url) => new PrismaMariaDb(url.replace('mysql:', 'mariadb:')),
  sqlite: (path) => new PrismaLibSql({ url: `file:${path}` }),
};

const resolve = (path) => fileURLToPath(new URL(path, import.meta.url));

async function generateClient(dialect) {
  const schema = resolve(`${dialect}.prisma`);
  writeFileSync(
    schema,
    `generator client {
       provider = "prisma-client-js"
       output = "${dialect}"
     }
     datasource db {
       provider = "${dialect === 'mariadb' ? 'mysql' : dialect}"
     }
     model counter {
       id Int @id
       n Int
     }`,
  );

  // Prisma would contact its makers, and download an engine that only migrations need.
  const env = { CHECKPOINT_DISABLE: '1', PRISMA_SCHEMA_ENGINE_BINARY: '/bin/true' };
  await run(resolve('node_modules/.bin/prisma'), ['generate', '--schema', schema], env);
  return await import(`./${dialect}/index.js`);
}

export async function connect(dialect, url) {
  const { PrismaClient } = await generateClient(dialect);
  const prisma = new PrismaClient({ adapter: adapters[dialect](url) });
  return {
    pool: prisma,
    transaction: (callback) => prisma.$transaction(callback, { maxWait: 60_000, timeout: 60_000 }),
    increment: (tx) => tx.counter.update({ where: { id: 1 }, data: { n: { increment: 1 } } }),
    close: () => prisma.$disconnect(),
  };
}
