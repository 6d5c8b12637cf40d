// Tests work that outlives the block of `g.transaction`, and calls that are nested in that block.

import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { test } from 'node:test';
import { inspect } from 'node:util';
import { drizzle } from 'drizzle-orm/node-postgres';
import { pgTable, text } from 'drizzle-orm/pg-core';
import { kyselyDialect, type Transaction, UsageError } from 'epochd';
import { CompiledQuery, Kysely, PostgresDialect } from 'kysely';
import PQueue from 'p-queue9';
import pg from 'pg';
import type { Sql } from 'postgres';
import { idleLimitsMs } from '../../src/postgres/nesting.js';
import { IS_LONG, run, until } from '../support/cluster.js';
import { DRIVERS } from './drivers.js';
import { admin, client, env, nodes, opened, pin, server, subject } from './stage.js';
// These tests are imported to share this file's servers, which take seconds to start.
import './situations.js';

Object.assign(idleLimitsMs, { inside: 1000, beside: 3000 });

const LIMIT = { timeout: 120_000 };
const ignore = () => undefined;
/** Searches the whole chain of causes, because Drizzle wraps the error. */
const hasEnded = (error: unknown) => /UsageError.*has ended/.test(inspect(error));

for (const driver of DRIVERS.filter((name) => IS_LONG || !name.includes('/postgres'))) {
  test(`${driver}: a task that outlives its block stays out of the successor's transaction`, LIMIT, async (t) => {
    const db = await opened(t, driver);
    for (const inSavepoint of [false, true]) {
      const row = subject();
      const old = await client.grant(row.scope);
      let resume: ((value?: unknown) => void) | undefined;
      let late: Promise<unknown> = Promise.resolve();
      const a = async () => {
        await until(() => resume);
        await nodes.epochctl('revoke', row.scope);
        await until(() => old.lost);
        old.check();
      };
      const b = async (tx: unknown) => {
        await new Promise((resolve) => (resume = resolve));
        await assert.rejects(old.admit(tx as Transaction), hasEnded);
        await db.run(tx, row.insert('late'));
      };
      const lost = old.transaction(db.root, (tx) => {
        late = inSavepoint ? db.nested(tx, b) : b(tx);
        return Promise.all([a(), late]);
      });
      await assert.rejects(lost, { name: 'GrantLost' });
      await using g = await client.grant(row.scope);
      await g.transaction(db.root, (outer) =>
        db.nested(outer, async (tx) => {
          await db.run(tx, row.insert('successor'));
          resume?.();
          await assert.rejects(late, hasEnded);
        }),
      );
      assert.deepEqual(await row.stored(), ['successor']);
    }
  });

  test(`${driver}: statements that are queued when the block throws are undone`, LIMIT, async (t) => {
    const [db, row] = [await opened(t, driver), subject()];
    await using g = await client.grant(row.scope);
    let queued: Promise<unknown> = Promise.resolve();
    const failed = g.transaction(db.root, (tx) => {
      queued = Promise.allSettled(['a', 'b', 'c'].map((body) => db.run(tx, row.insert(body, 'note'))));
      throw new Error('mine');
    });
    await assert.rejects(failed, /mine/);
    await queued;
    assert.deepEqual(await row.stored(), []);
  });
}

test('what was prepared in a block cannot be sent after it, in any form', LIMIT, async (t) => {
  const pool = (await opened(t, 'pg')).root as pg.Pool;
  const row = subject();
  const insert = row.insert('late', 'note');
  const note = pgTable('note', { id: text() });
  const dialect = kyselyDialect(pool, (pool) => new PostgresDialect({ pool }));
  const calls: (() => unknown)[] = [];
  await using g = await client.grant(row.scope);
  await g.transaction(pool, (tx) => {
    assert.throws(() => tx.release(), UsageError);
    calls.push(() => new Promise((_, reject) => tx.query(insert, reject)));
    calls.push(() => tx.query(new pg.Query(insert)));
  });
  await g.transaction(drizzle(pool, { schema: { note } }), async (tx) => {
    await tx.query.note.findFirst();
    const prepared = tx.insert(note).values({ id: row.id }).prepare('late');
    calls.push(() => prepared.execute());
    calls.push(() => tx.query.note.findFirst());
  });
  await g.transaction(new Kysely<{ note: { id: string } }>({ dialect }), (tx) => {
    const built = tx.withoutPlugins().insertInto('note').values({ id: row.id });
    calls.push(() => built.execute());
    calls.push(() => tx.executeQuery(CompiledQuery.raw(insert)));
  });
  for (const driver of ['postgres', 'postgres3']) {
    await g.transaction((await opened(t, driver)).root as Sql, (tx) => {
      const built = tx`INSERT INTO ${tx('note')} VALUES (${row.id})`;
      calls.push(() => built);
      calls.push(() => tx.savepoint(ignore));
    });
  }
  for (const call of calls) await assert.rejects(async () => await call(), hasEnded);
  assert.deepEqual(await row.stored(), []);
});

for (const driver of ['postgres', 'postgres3']) {
  test(`${driver}: an array of statements and a file run inside the transaction`, LIMIT, async (t) => {
    const [sql, row] = [(await opened(t, driver)).root as Sql, subject()];
    await using g = await client.grant(row.scope);
    await g.transaction(sql, (tx): unknown => [tx.unsafe(row.insert('a')), tx.unsafe(row.insert('b'))]);
    writeFileSync('late.sql', row.insert('undone', 'note'));
    let file: Promise<unknown> = Promise.resolve();
    const failed = g.transaction(sql, (tx) => {
      file = tx.file('late.sql').execute();
      return Promise.all([file, Promise.reject(new Error('mine'))]);
    });
    await assert.rejects(failed, /mine/);
    await file;
    assert.deepEqual(await row.stored(), ['a', 'b']);
  });
}

test('no call waits for good for the transaction that it is in', LIMIT, async (t) => {
  const cases = ['same pool', 'other pool', 'second admit', 'last connection'].map(async (kind) => {
    const [db, other, row] = [await opened(t, 'pg'), await opened(t, 'postgres'), subject()];
    await client.withGrant(row.scope, async (g) => {
      const write = (tx: unknown) => db.run(tx, row.insert('inner'));
      const inner = () => {
        if (kind === 'same pool') return g.transaction(db.root, write);
        if (kind === 'other pool') return g.transaction(other.root, (tx) => other.run(tx, row.insert('inner')));
        if (kind === 'second admit') return other.begin((tx) => g.admit(tx));
        return g.transaction(drizzle(db.root as pg.Pool), (tx) => tx.execute(row.insert('inner')));
      };
      const outer = async (tx: unknown) => {
        await assert.rejects(inner(), UsageError);
        await db.run(tx, row.insert('outer'));
      };
      if (kind === 'last connection') await g.transaction(db.root, outer);
      else await db.begin((tx) => g.admit(tx).then(() => outer(tx)));
    });
    // The scope is kept until the abandoned transaction has ended.
    assert.deepEqual(await client.withGrant(row.scope, { wait: '1m' }, row.stored), ['outer']);
  });
  const beside = async () => {
    const [db, other] = [await opened(t, 'pg'), await opened(t, 'pg')];
    await using g = await client.grant(subject().scope);
    let waiting: Promise<unknown> = Promise.resolve();
    await db.begin(async (tx) => {
      await g.admit(tx);
      waiting = g.transaction(other.root, ignore);
      // Stay busy for longer than the limit on waiting for an idle transaction.
      await db.run(tx, 'SELECT pg_sleep(3.5)');
    });
    await waiting;
  };
  await Promise.all([...cases, beside()]);
});

test('a call that has lost its context in a queue does not wait for good either', LIMIT, async (t) => {
  const cases = DRIVERS.flatMap((driver) =>
    ['same pool', 'other pool', 'admit'].map(async (kind) => {
      const [db, other, row] = [await opened(t, driver), await opened(t, 'pg'), subject()];
      const queue = new PQueue({ concurrency: 1 });
      void queue.add(() => until(() => queue.size > 0));
      await client.withGrant(row.scope, (g) => {
        const inner = async () => {
          if (kind === 'admit') await other.begin((tx) => g.admit(tx));
          else await g.transaction((kind === 'same pool' ? db : other).root, () => assert.fail('it has begun'));
        };
        return g.transaction(db.root, async (tx) => {
          const refused = assert.rejects(queue.add(inner), /for an idle transaction/);
          await db.run(tx, 'SELECT pg_sleep(0.5)');
          await refused;
          await db.run(tx, row.insert('outer'));
        });
      });
      assert.deepEqual(await client.withGrant(row.scope, { wait: '1m' }, row.stored), ['outer']);
    }),
  );
  await Promise.all(cases);
});

test('a call that a block starts and does not await runs after the block', LIMIT, async (t) => {
  const [db, other, row] = [await opened(t, 'pg'), await opened(t, 'pg'), subject()];
  await using g = await client.grant(row.scope);
  const started: Promise<unknown>[] = [];
  await g.transaction(db.root, async (tx) => {
    started.push(g.transaction(db.root, (later) => db.run(later, row.insert('later'))));
    started.push(other.begin((later) => g.admit(later)));
    await db.run(tx, 'SELECT pg_sleep(1.5)');
  });
  await Promise.all(started);
  assert.deepEqual(await row.stored(), ['later']);
});

test('a block may admit again in its own transaction, and write to another database', LIMIT, async (t) => {
  await admin('CREATE DATABASE second');
  const url = server.url('admin', 'second');
  await nodes.epochctl('guard', 'install', `--database=${url}`, `--pin=${pin}`, '--writer=app');
  const [db, same] = [await opened(t, 'pg'), await opened(t, 'postgres')];
  const second = await opened(t, 'pg', server.url('app', 'second'));
  await using g = await client.grant(subject().scope);
  await g.transaction(db.root, async (tx) => {
    assert.equal((await g.admit(tx as Transaction)).revision, 2);
    assert.equal(await g.transaction(second.root, (_, { revision }) => revision), 1);
    await assert.rejects(same.begin((inner) => g.admit(inner)), /wait for it forever/);
  });
});

test("OpenTelemetry's SQL comments change nothing", LIMIT, async () => {
  const row = subject();
  await run(process.execPath, ['test/postgres/traced.js', row.id], { env });
  const stored = await row.stored();
  assert.equal(stored.filter((body) => String(body).includes('traceparent')).length, 9);
});

test('a Kysely instance without kyselyDialect is refused, with the upgrade step', LIMIT, async (t) => {
  const db = new Kysely({ dialect: new PostgresDialect({ pool: (await opened(t, 'pg')).root as pg.Pool }) });
  const refusal = /UsageError.*without kyselyDialect.*upgrade step "Give Kysely our dialect"/;
  const { scope } = subject();
  await assert.rejects(client.grant(scope, { barriers: [db] }), refusal);
  await using g = await client.grant(scope);
  await assert.rejects(g.transaction(db, ignore), refusal);
  await assert.rejects(g.execute(db, 'SELECT'), refusal);
  await assert.rejects(
    db.transaction().execute((tx) => g.admit(tx)),
    refusal,
  );
});

test('kyselyDialect refuses anything but a pool, and a dialect that is built on another pool', LIMIT, async (t) => {
  const pool = (await opened(t, 'pg')).root as pg.Pool;
  const onOuterPool = () => new PostgresDialect({ pool });
  assert.throws(() => kyselyDialect(onOuterPool(), onOuterPool), /UsageError.*a pool of pg or postgres.js first/);
  assert.throws(() => kyselyDialect(pool, onOuterPool() as never), /UsageError.*a function last/);
  assert.throws(() => kyselyDialect(pool, (() => undefined) as never), /UsageError.*must return a dialect/);
  await using g = await client.grant(subject().scope);
  const db = new Kysely({ dialect: kyselyDialect(pool, onOuterPool) });
  await assert.rejects(g.transaction(db, ignore), /UsageError.*does not use the pool/);
});

test('a driver with other private parts is refused, with the supported versions', LIMIT, async (t) => {
  await using g = await client.grant(subject().scope);
  const sql = { typed: ignore, unsafe: () => Promise.resolve([]) };
  const sessionless = Object.assign(drizzle((await opened(t, 'pg')).root as pg.Pool), { session: undefined });
  await assert.rejects(g.advance(sessionless), /UsageError.*of Drizzle.*session\.client; use Drizzle 0\.45/);
  await assert.rejects(g.advance(sql), /UsageError.*of postgres\.js.*handler\(\); use postgres\.js 3\.4 or 4/);
});

test("a barrier whose pool is taken by the scope's waiters fails, and frees the scope", LIMIT, async (t) => {
  const { scope } = subject();
  const pool = new pg.Pool({ connectionString: server.url(), max: 1 });
  t.after(() => pool.end());
  const waiters = await pool.connect();
  const starved = assert.rejects(client.grant(scope, { barriers: [pool] }), /Unavailable.*got no connection/);
  await until(() => pool.waitingCount === 1);
  await client.withGrant(scope, { wait: '1m', barriers: [waiters] }, ignore);
  waiters.release();
  await starved;
});

test('a loss and a disconnect during the COMMIT say that the transaction may be stored', LIMIT, async (t) => {
  const row = subject();
  const pool = new pg.Pool({ connectionString: server.url() }).on('error', ignore);
  t.after(() => pool.end());
  const isCommitting = async () => (await admin("SELECT 1 FROM pg_stat_activity WHERE wait_event = 'PgSleep'")).length;
  await admin(`CREATE TABLE slow (id int); GRANT INSERT ON slow TO app;
    CREATE FUNCTION linger() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(2); RETURN NULL; END';
    CREATE CONSTRAINT TRIGGER linger AFTER INSERT ON slow INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION linger()`);
  const block = client.withGrant(row.scope, (g) =>
    g.transaction(pool, async (tx) => {
      await tx.query(`${row.insert('stored')}; INSERT INTO slow VALUES (1)`);
      await nodes.epochctl('revoke', row.scope);
      const { stream } = (tx as unknown as pg.Client).connection;
      void until(isCommitting).then(() => stream.destroy());
    }),
  );
  await assert.rejects(block, /GrantLost.*may be stored/);
  await until(async () => (await row.stored()).length === 1);
});
