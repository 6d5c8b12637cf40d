// Tests in which the server ends a transaction's connection. An uncaught exception in a driver fails the test.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import type { Grant, Transaction } from 'epochd';
import type { Sql } from 'postgres';
import { isDisconnect } from '../../src/postgres/index.js';
import { IS_LONG, until } from '../support/cluster.js';
import { type Db, DRIVERS, ORMS } from './drivers.js';
import { admin, client, opened, server, subject, TERMINATE } from './stage.js';

type Work = (tx: Transaction) => Promise<unknown>;

const LIMIT = { timeout: 120_000 };
const TERMINATE_SELF = 'SELECT pg_terminate_backend(pg_backend_pid())';

const WAYS: Record<string, (g: Grant, db: Db, work: Work) => Promise<unknown>> = {
  transaction: (g, db, work) => g.transaction(db.root, (tx) => work(tx as Transaction)),
  admit: (g, db, work) => db.begin((tx) => g.admit(tx).then(() => work(tx))),
  'admit in a savepoint': (g, db, work) =>
    db.begin((outer) => db.nested(outer, (tx) => g.admit(tx).then(() => work(tx)))),
};

const MOMENTS: Record<string, (db: Db, tx: Transaction) => unknown> = {
  'while idle': () => admin(TERMINATE),
  'in a statement': (db, tx) => db.run(tx, TERMINATE_SELF),
  'while the event loop is blocked': () => server.runBlocking(TERMINATE),
  // With two writes, the driver gets a socket error before it sees the socket close.
  'before two writes': (db, tx) => {
    server.runBlocking(TERMINATE);
    return Promise.all([1, 2].map(() => db.run(tx, 'SELECT'.padEnd(2000))));
  },
};

const QUICK = ['postgres3', 'kysely/pg', 'kysely/postgres3'];

for (const driver of IS_LONG ? [...DRIVERS, ...ORMS] : QUICK) {
  for (const [way, begin] of Object.entries(WAYS).slice(0, IS_LONG ? undefined : 1)) {
    if (way === 'transaction' && ORMS.includes(driver)) continue;
    for (const [moment, end] of Object.entries(MOMENTS).slice(0, IS_LONG ? undefined : 1)) {
      // Skip this case for Knex. If Knex receives the server's termination error as the answer to COMMIT, it
      // reuses the connection before that connection has closed.
      if (driver === 'Knex' && moment === 'while the event loop is blocked') continue;
      test(`${driver}, ${way}: a disconnect ${moment} is an error, and the pool goes on`, LIMIT, async (t) => {
        const db = await opened(t, driver);
        for (const hasWaiter of [false, true]) {
          const row = subject();
          const next = () => db.begin((tx) => db.run(tx, row.insert('next', 'note')));
          let waiter: Promise<unknown> | undefined;
          const failed = client.withGrant(row.scope, (g) =>
            begin(g, db, async (tx) => {
              if (hasWaiter) waiter = next();
              await db.run(tx, row.insert('undone'));
              await end(db, tx);
            }),
          );
          await assert.rejects(failed, isDisconnect);
          await (waiter ?? next());
          assert.deepEqual(await client.withGrant(row.scope, { wait: '1m' }, row.stored), ['next']);
        }
      });
    }
  }
}

test('kysely/pg: the loss of an idle connection does not end the process', LIMIT, async (t) => {
  const db = await opened(t, 'kysely/pg', `${server.url()}?application_name=idler`);
  await using g = await client.grant(subject().scope);
  await g.advance(db.root);
  const ofPool = "FROM pg_stat_activity WHERE application_name = 'idler'";
  assert.deepEqual(await admin(`SELECT pg_terminate_backend(pid) ${ofPool}`), [true]);
  await until(async () => (await admin(`SELECT 1 ${ofPool}`)).length === 0);
  await g.advance(db.root);
});

test("postgres3: a lost transaction's statements stay out of the next one", LIMIT, async (t) => {
  const [db, row] = [await opened(t, 'postgres3'), subject()];
  await using g = await client.grant(row.scope);
  let lost: unknown;
  await assert.rejects(db.begin((tx) => g.admit(tx).then(() => db.run((lost = tx), TERMINATE_SELF))));
  const late = (tx: unknown) => db.run(tx, row.insert('late'));
  await g.transaction(db.root, async () => {
    await assert.rejects(late(lost), isDisconnect);
    await assert.rejects(db.nested(lost, late), isDisconnect);
  });
  assert.deepEqual(await row.stored(), []);
});

test('postgres3: a lost reserved connection fails its queue, and can be released and ended', LIMIT, async (t) => {
  const sql = (await opened(t, 'postgres3')).root as Sql;
  await using g = await client.grant(subject().scope);
  for (const next of [() => sql`SELECT`, () => sql.end()]) {
    const reserved = await sql.reserve();
    const work = () => Promise.allSettled([reserved.unsafe(`${TERMINATE_SELF}, $1`, ['a']), reserved`SELECT`]);
    await assert.rejects(g.transaction(reserved, work), isDisconnect);
    reserved.release();
    await next();
  }
});
