// Tests that an intent names one action.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { connect, type Grant, withAttempt } from 'epochd';
import type { Pool } from 'pg';
import { statementDigest } from '../../src/postgres/intents.js';
import type { Db } from './drivers.js';
import { admin, client, nodes, opened, subject } from './stage.js';

const NOTE = 'INSERT INTO note VALUES ($1, $2)';
const UPGRADE_STEP = /\(upgrade step "Give each action its own intent" in the changelog of 0\.3\.0\)$/;
const REUSED = { name: 'IntentReused', message: UPGRADE_STEP };

type Write = (g: Grant, db: Db, sql: string, intent: string) => Promise<unknown>;
const WRITES = {
  execute: (g, db, sql, intent) => g.execute(db.root, sql, [], { intent }),
  transaction: (g, db, sql, intent) => g.transaction(db.root, { intent }, (tx, it) => it.replayed || db.run(tx, sql)),
  admit: (g, db, sql, intent) => db.begin(async (tx) => (await g.admit(tx, { intent })).replayed || db.run(tx, sql)),
} satisfies Record<string, Write>;

for (const driver of ['pg', 'postgres', 'postgres3']) {
  test(`${driver}: a credit under the debit's intent is refused, in each try of the job`, async (t) => {
    const [{ root }, { id, scope, stored, refusals }] = [await opened(t, driver), subject()];
    for (const isReplay of [false, true]) {
      await using g = await client.grant(scope, { barriers: [root] });
      assert.equal((await g.execute(root, NOTE, [id, 'debit'], { intent: id })).replayed, isReplay);
      await assert.rejects(g.execute(root, NOTE, [id, 'credit'], { intent: id }), { ...REUSED, recorded: true });
      await assert.rejects(g.execute(root, `${NOTE} RETURNING id`, [id, 'debit'], { intent: id }), REUSED);
    }
    assert.deepEqual([await stored(), (await refusals()).length], [['debit'], 4]);
  });

  test(`${driver}: an intent that was stored without a payload replays, for one action`, async (t) => {
    const [db, { id, scope, insert, stored, refusals }] = [await opened(t, driver), subject()];
    // Version 0.2.0 stored the intent of `execute` as `transaction` does.
    await client.withGrant(scope, async (g) => {
      await WRITES.transaction(g, db, insert('debit'), id);
      await assert.rejects(WRITES.execute(g, db, insert('credit'), id), REUSED);
    });
    await using g = await client.grant(scope);
    const debit = () => g.execute(db.root, insert('debit'), [], { intent: id });
    assert.deepEqual([(await debit()).replayed, (await debit()).replayed], [true, true]);
    await assert.rejects(WRITES.execute(g, db, insert('credit'), id), REUSED);
    assert.deepEqual([await stored(), await refusals()], [['debit'], []]);
  });

  for (const [name, write] of Object.entries<Write>(WRITES)) {
    test(`${driver}, ${name}: a task's intent replays in a later attempt, and not in its own`, async (t) => {
      const [db, { id, scope, insert, stored }] = [await opened(t, driver), subject()];
      const under = (body: string) => (g: Grant) => write(g, db, insert(body), g.taskIntent());
      for (const attempt of [1, 2]) {
        await withAttempt({ task: id, attempt }, async () => {
          await client.withGrant(scope, { barriers: [db.root] }, async (g) => {
            await under(`debit ${attempt}`)(g);
            await assert.rejects(under('credit')(g), REUSED);
          });
          await assert.rejects(client.withGrant(scope, under('credit')), REUSED);
        });
      }
      assert.deepEqual(await stored(), ['debit 1']);
    });

    test(`${driver}, ${name}: a task's intent may be repeated after a rollback`, async (t) => {
      const [db, { id, scope, insert, stored }] = [await opened(t, driver), subject()];
      await using g = await client.grant(scope, { task: id, attempt: 1, barriers: [db.root] });
      await assert.rejects(write(g, db, 'SELECT 1/0', g.taskIntent()), /division by zero/);
      await write(g, db, insert('a'), g.taskIntent());
      assert.deepEqual(await stored(), ['a']);
    });
  }
}

for (const [name, write] of Object.entries<Write>(WRITES)) {
  test(`${name}: a task's intent replays after a commit whose answer is lost`, async (t) => {
    const [db, { id, scope, insert, stored }] = [await opened(t, 'pg'), subject()];
    await using g = await client.grant(scope, { task: id, attempt: 1, barriers: [db.root] });
    const connection = await (db.root as Pool).connect();
    // The answer to the COMMIT, or to a batch, is the first one that leaves the connection outside a transaction.
    const { stream } = connection.connection;
    const emit = stream.emit.bind(stream);
    t.mock.method(stream, 'emit', (event: string, data: unknown) => {
      const isCommitted = event === 'data' && (data as Buffer).toString('latin1').endsWith('Z\0\0\0\x05I');
      return isCommitted ? stream.destroy() : emit(event, data);
    });
    connection.release();
    await assert.rejects(write(g, db, insert('a'), g.taskIntent()), /Connection terminated|not queryable/);
    await write(g, db, insert('a'), g.taskIntent());
    assert.deepEqual(await stored(), ['a']);
  });
}

test("of two uses of a task's intent at once, one is refused", async (t) => {
  const [one, other, { id, scope, insert, stored }] = [await opened(t, 'pg'), await opened(t, 'pg'), subject()];
  await using g = await client.grant(scope, { task: id, attempt: 1, barriers: [one.root, other.root] });
  for (const [name, write] of Object.entries<Write>(WRITES)) {
    const intent = g.taskIntent(name);
    const both = [WRITES.execute(g, one, insert(name), intent), write(g, other, insert(name), intent)];
    const failures = (await Promise.allSettled(both)).filter((outcome) => outcome.status === 'rejected');
    assert.deepEqual(failures.map(({ reason }) => (reason as Error).name), ['IntentReused']);
  }
  assert.deepEqual(await stored(), ['admit', 'execute', 'transaction']);
});

test("grants that name one attempt share its intents, and another scope's are apart", async (t) => {
  const [db, one, other] = [await opened(t, 'pg'), subject(), subject()];
  await using own = connect({ endpoints: nodes.endpoints, task: one.id, attempt: 1, barriers: [db.root] });
  const write = (g: Grant) => WRITES.execute(g, db, 'SELECT', g.taskIntent());
  await client.withGrant(one.scope, { task: one.id, attempt: 1 }, write);
  await assert.rejects(own.withGrant(one.scope, write), REUSED);
  await own.withGrant(other.scope, write);
  assert.deepEqual(await admin('SELECT count(*)::int FROM epoch_guard.intent WHERE scope = $1', other.scope), [1]);
});

for (const payload of ['', 'the job']) {
  test(`the payload "${payload}" does not make another statement a retry`, async (t) => {
    const [{ root }, { id, scope, insert, stored }] = [await opened(t, 'pg'), subject()];
    const named = { intent: id, payload };
    const credit = (g: Grant) => g.execute(root, insert('credit'), [], named);
    for (const attempt of [1, 2]) {
      await withAttempt({ task: id, attempt }, async () => {
        await client.withGrant(scope, { barriers: [root] }, async (g) => {
          assert.equal((await g.execute(root, NOTE, [id, 'debit'], named)).replayed, attempt === 2);
          assert.equal((await g.execute(root, NOTE, [id, 'later'], named)).replayed, true);
          await assert.rejects(credit(g), REUSED);
        });
        await assert.rejects(client.withGrant(scope, credit), REUSED);
      });
    }
    assert.deepEqual(await stored(), ['debit']);
  });
}

test('a payload replaces the parameters, and a parameter without a stable form needs one', async (t) => {
  const [{ root }, { scope }] = [await opened(t, 'pg'), subject()];
  await using g = await client.grant(scope);
  const write = (text: string, payload?: string) =>
    g.execute(root, 'SELECT $1::text', [{ toPostgres: () => text }], { intent: 'one', payload });
  await assert.rejects(write('a'), { name: 'UsageError', message: UPGRADE_STEP });
  assert.deepEqual([(await write('a', 'p')).replayed, (await write('b', 'p')).replayed], [false, true]);
});

test("a statement's digest is stable, and differs for each other value", () => {
  const digestOf = (...params: unknown[]) => statementDigest({ sql: 'SELECT', params });
  const values = [null, '', 1, 1.5, 2n ** 64n, true, 'true', new Date(0), new Date(1), Buffer.of(1), [1], [[1]], {}];
  const all = [...values, { a: 1 }, { a: 2 }, { b: 1 }, { bytes: 'AQ==' }];
  assert.equal(new Set(all.map((value) => digestOf(value))).size, all.length);
  assert.equal(digestOf({ a: 1, b: Uint8Array.of(1) }), digestOf({ b: Buffer.of(1), a: 1 }));
  // Guards store these digests, so this one may never change.
  assert.equal(digestOf(...all), '7394280bb0c8bbea7d7d3dfc859392d7a9deeb8531d0a712f879f14db1475a55');
  const circle: unknown[] = [];
  circle.push(circle);
  for (const value of [circle, new Map(), Symbol(), () => 1]) assert.throws(() => digestOf(value), UPGRADE_STEP);
});
