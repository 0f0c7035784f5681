// Runs Prisma's schema commands with the setting that docs/fencing.md gives.
import assert from 'node:assert/strict';
import { mkdirSync, readFileSync, writeFileSync } from 'node:fs';
import { test } from 'node:test';
import * as pawl from 'pawl-lock';
import { databases } from './fences.js';
import { run } from './helpers.js';

const skip = !process.env.PRISMA_SCHEMA_ENGINE_BINARY && 'needs --full and micromamba';
const GUIDE = readFileSync('../../../docs/fencing.md', 'utf8');
const [, SETTING] = GUIDE.match(/^\| Prisma .*?`(experimental: .*?)`/m);

const LIST_TABLES = {
  postgresql: "SELECT tablename FROM pg_tables WHERE schemaname = 'pawl' ORDER BY 1",
  mariadb: "SHOW TABLES LIKE 'pawl%'",
  sqlite: "SELECT name FROM sqlite_master WHERE name LIKE 'pawl%'",
};

for (const [dialect, listTables] of Object.entries(LIST_TABLES)) {
  test(`Prisma's migrations leave pawl's tables alone on ${dialect}`, { skip }, async (t) => {
    const database = await databases[dialect]();
    t.after(() => database.close());
    const project = `prisma/${dialect}-migrations`;
    const provider = dialect.replace('mariadb', 'mysql');
    const url = dialect === 'sqlite' ? `file:${process.cwd()}/${database.url}` : database.url;

    function configure(setting, model) {
      const datasource = `datasource: { url: '${url}' }`;
      const config = `export default { schema: 'schema.prisma', ${datasource}, ${setting} };`;
      writeFileSync(`${project}/prisma.config.ts`, config);
      writeFileSync(
        `${project}/schema.prisma`,
        `datasource db {\n provider = "${provider}"\n}\nmodel ${model} {\n id Int @id\n}\n`,
      );
    }

    function prisma(command) {
      const args = [...command.split(' '), `--config=${project}/prisma.config.ts`];
      return run('prisma/node_modules/.bin/prisma', args, { CHECKPOINT_DISABLE: '1' });
    }

    mkdirSync(`${project}/migrations/0_pawl`, { recursive: true });
    writeFileSync(`${project}/migrations/0_pawl/migration.sql`, pawl.installSql(dialect));
    const setting = dialect === 'postgresql' ? '' : SETTING;
    configure(setting, 'first');
    await prisma('migrate deploy');

    await pawl.sqlStore(dialect, database.query).seal({ name: 'a', token: 7, backend: 'redis' });
    const fences = dialect === 'postgresql' ? 'pawl.fences' : 'pawl_fence';
    const state = async () => [
      await database.query(listTables),
      await database.query(`SELECT token FROM ${fences}`),
    ];
    const installed = await state();
    assert.equal(installed[1].length, 1);

    await prisma('migrate dev --name first');
    await prisma('db pull');
    await prisma('db push --accept-data-loss');
    configure(setting, 'second');
    await prisma('db push --accept-data-loss');
    assert.deepEqual(await state(), installed);
    if (!setting) return;

    configure('', 'second');
    await prisma('db push --accept-data-loss');
    assert.deepEqual(await database.query(listTables), [], 'the setting is unnecessary');
  });
}
