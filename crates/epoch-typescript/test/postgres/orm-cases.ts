// Tests of Knex, TypeORM and Sequelize, in addition to the tests that all drivers run.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { GrantLost, Superseded, type Transaction } from 'epochd';
import knex from 'knex';
import { Sequelize } from 'sequelize';
import { DataSource } from 'typeorm';
import { run } from '../support/cluster.js';
import { ORMS } from './drivers.js';
import type { Orm } from './orms.js';
import { admin, client, env, nodes, opened, replacedGrant, server, subject } from './stage.js';

const LIMIT = { timeout: 120_000 };
const ignore = () => undefined;
const usage = (message: RegExp) => ({ name: 'UsageError', message });

function onEach(name: string, check: (db: Orm, row: ReturnType<typeof subject>) => Promise<void>): void {
  for (const orm of ORMS) {
    test(`${orm}: ${name}`, LIMIT, async (t) => check((await opened(t, orm)) as Orm, subject()));
  }
}

onEach('a write is undone by a rollback, stored once, and replayed with its outcome', async (db, row) => {
  await using g = await client.grant(row.scope);
  // The intent contains every ORM's placeholder syntax, which must reach the guard unchanged.
  const write = { intent: "it's ? :name $1 $$ \\ é", payload: 'a' };
  const outcome = Buffer.from([0, 255, 92]);
  await assert.rejects(
    db.begin((tx) => g.admit(tx, write).then(() => assert.fail('mine'))),
    /mine/,
  );
  const { tx, commit } = await db.start();
  assert.deepEqual(await g.admit(tx, write), { replayed: false, revision: 1, outcome: undefined });
  await db.run(tx, row.insert('a'));
  await g.finish(tx, write.intent, outcome);
  await commit();
  assert.deepEqual(await db.begin((again) => g.admit(again, write)), { replayed: true, revision: 1, outcome });
  assert.deepEqual(await row.stored(), ['a']);
});

onEach('an admission lasts if its savepoint is released, and not if that is rolled back', async (db, row) => {
  await using g = await client.grant(row.scope);
  const write = (body: string, end: () => void) =>
    db.begin(async (tx) => {
      await db.nested(tx, (inner) => g.admit(inner).then(end)).catch(ignore);
      await db.run(tx, row.insert(body));
    });
  await assert.rejects(
    write('undone', () => assert.fail()),
    /admit/,
  );
  await write('kept', ignore);
  assert.deepEqual(await row.stored(), ['kept']);
});

onEach('a barrier commits by itself, and a late one is refused', async (db, row) => {
  const old = await replacedGrant(row.scope, db);
  await using g = await client.grant(row.scope);
  assert.deepEqual([await g.advance(db.root), await g.advance(db.root), await row.fence()], [true, false, [g.epoch]]);
  await assert.rejects(old.advance(db.root), { name: 'Superseded', recorded: true });
  await db.begin((tx) => assert.rejects(g.advance(tx as never), usage(/in a transaction already/)));
});

onEach("a finished transaction is refused, and stays out of its connection's next one", async (db, row) => {
  await using g = await client.grant(row.scope);
  const finished: Transaction[] = [];
  await db.begin((tx) => db.nested(tx, (inner) => Promise.resolve(finished.push(tx, inner))));
  await db.begin((tx) => Promise.resolve(finished.push(tx)).then(() => assert.fail())).catch(ignore);
  await db.begin(async (next) => {
    for (const tx of finished) await assert.rejects(g.admit(tx), usage(/transaction has ended/));
    await db.run(next, row.insert('next', 'note'));
  });
  assert.deepEqual([await row.stored(), await row.fence()], [['next'], []]);
});

onEach('no commit overtakes an admission that is not awaited', async (db, row) => {
  await using g = await client.grant(row.scope);
  const forgotten: Promise<unknown>[] = [];
  const forget = (tx: Transaction) => forgotten.push(Promise.prototype.then.call(g.admit(tx), undefined, String));
  const write = (tx: Transaction) => db.run(tx, row.insert('unchecked', 'note'));
  const before = db.begin((tx) => {
    forget(tx);
    return write(tx);
  });
  await assert.rejects(before, /await each call/);
  await assert.rejects(
    db.begin((tx) => write(tx).then(() => forget(tx))),
    /await each call/,
  );
  const { tx, commit } = await db.start();
  await write(tx);
  forget(tx);
  await assert.rejects(commit(), /await each call/);
  for (const error of await Promise.all(forgotten)) assert.match(String(error), /UsageError.*await/);
  assert.deepEqual(await row.stored(), []);
});

onEach('an instance is no transaction, and the error shows what to write', async (db, row) => {
  await using g = await client.grant(row.scope);
  await assert.rejects(g.admit(db.root as never), usage(/two transactions.*await grant\.admit/));
  await assert.rejects(g.transaction(db.root, ignore), usage(/does not take.*await grant\.admit/));
  assert.deepEqual(await row.fence(), []);
});

onEach('a block that swallows the refusal ends with it, and not with a wrapper', async (db, row) => {
  const old = await replacedGrant(row.scope, db);
  await assert.rejects(
    old.run(() => db.begin((tx) => old.admit(tx).catch(ignore))),
    Superseded,
  );
});

onEach('a block whose connection a successor has ended throws GrantLost', async (db, row) => {
  const block = client.withGrant(row.scope, (g) =>
    db.begin(async (tx) => {
      await g.admit(tx);
      await db.run(tx, row.insert('undone'));
      await nodes.epochctl('revoke', row.scope);
      await admin("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE state LIKE 'idle in%'");
      for (;;) await db.run(tx, 'SELECT');
    }),
  );
  await assert.rejects(block, GrantLost);
  assert.deepEqual(await client.withGrant(row.scope, { wait: '1m', barriers: [db.root] }, row.stored), []);
});

test('TypeORM: an idle query runner or manager raises a barrier, but admits nothing', LIMIT, async (t) => {
  const dataSource = (await opened(t, 'TypeORM')).root as DataSource;
  await using g = await client.grant(subject().scope);
  await assert.rejects(g.admit(dataSource.manager), usage(/two transactions/));
  assert.equal(await g.advance(dataSource.manager), true);
  const runner = dataSource.createQueryRunner();
  for (const idle of [runner, runner.manager]) await assert.rejects(g.admit(idle), usage(/not in a transaction/));
  assert.equal(await g.advance(runner), false);
  await runner.release();
});

test('Sequelize: half of the pair is refused, and no hook stays', LIMIT, async (t) => {
  const sequelize = new Sequelize(server.url(), { logging: false, dialectOptions: { prependSearchPath: true } });
  t.after(() => sequelize.close());
  await using g = await client.grant(subject().scope);
  await sequelize.transaction(async (transaction) => {
    for (const half of [transaction, { transaction }, { sequelize }]) {
      await assert.rejects(g.admit(half as never), usage(/admit\(\{ sequelize, transaction \}\)/));
    }
  });
  const admit = () => sequelize.transaction((transaction) => g.admit({ sequelize, transaction }));
  const admissions = await Promise.all([admit(), admit(), admit()]);
  assert.deepEqual(admissions.map(({ revision }) => revision).sort(), [1, 2, 3]);
  assert.equal(sequelize.hasHook('beforeQuery'), false);
});

test('another dialect is refused by name, before it connects', LIMIT, async () => {
  await using g = await client.grant(subject().scope);
  const others = {
    mysql2: knex({ client: 'mysql2' }),
    cockroachdb: new DataSource({ type: 'cockroachdb', url: server.url(), timeTravelQueries: false }),
    sqlite: new Sequelize({ dialect: 'sqlite', dialectModule: {} }),
  };
  for (const [dialect, db] of Object.entries(others)) {
    const refusal = usage(new RegExp(`set up for "${dialect}"`));
    await assert.rejects(g.advance(db), refusal);
    await assert.rejects(g.admit(db as never), refusal);
  }
});

test("the manual's examples for Knex, TypeORM and Sequelize write", LIMIT, async () => {
  await run(process.execPath, ['test/postgres/orm-manual.js'], { env });
  const bodies = await admin("SELECT body FROM report WHERE id = 'orm' ORDER BY 1");
  assert.deepEqual(bodies, ['by Knex', 'by Sequelize', 'by TypeORM']);
});
