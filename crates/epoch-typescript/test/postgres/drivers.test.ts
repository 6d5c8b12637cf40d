// Tests the behaviour that must be the same with every driver.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { inspect } from 'node:util';
import type { Transaction } from 'epochd';
import { IS_LONG } from '../support/cluster.js';
import { type Db, DRIVERS, logged, ORMS } from './drivers.js';
import { admin, client, opened, replacedGrant, server, subject } from './stage.js';

const pooler = await server.pgbouncer();
// The role `limited` may not call `set_config`, so the statement that carries the certificate fails for it.
await admin(`CREATE ROLE limited ROLE app; GRANT USAGE ON SCHEMA epoch_guard TO limited;
  REVOKE EXECUTE ON FUNCTION set_config FROM PUBLIC; GRANT EXECUTE ON FUNCTION set_config TO app, keeper`);
const ignore = () => undefined;

type Check = (db: Db, row: ReturnType<typeof subject>) => Promise<void>;

function alsoOnOrms(name: string, check: Check): void {
  onEach(name, check, [...DRIVERS, ...ORMS]);
}

function onEach(name: string, check: Check, drivers = DRIVERS): void {
  for (const driver of drivers) {
    const isPlain = !driver.includes('/');
    if (!IS_LONG && driver.includes('/postgres')) continue;
    for (const url of IS_LONG || (isPlain && name.includes('recorded')) ? [server.url(), pooler] : [server.url()]) {
      test(`${driver}${url === pooler ? ' behind PgBouncer' : ''}: ${name}`, { timeout: 120_000 }, async (t) => {
        const db = await opened(t, driver, url);
        await check(db, subject());
        await db.begin((tx) => db.run(tx, 'SELECT 1 / (count(*) = 0)::int FROM pg_cursors WHERE is_holdable'));
      });
    }
  }
}

onEach('a write is undone by a rollback, stored once, and replayed with its outcome', async (db, row) => {
  await using g = await client.grant(row.scope);
  const write = { intent: "it's $1 \\ é", payload: 'a', expectedRevision: 0 };
  const outcome = Buffer.from([0, 255, 92]);
  await assert.rejects(
    g.transaction(db.root, write, () => assert.fail('mine')),
    /mine/,
  );
  await db.begin(async (tx) => {
    assert.deepEqual(await g.admit(tx, write), { replayed: false, revision: 1, outcome: undefined });
    await db.run(tx, row.insert('a'));
    await g.finish(tx, write.intent, outcome);
  });
  assert.deepEqual(await g.transaction(db.root, write, (_, answer) => answer), {
    replayed: true,
    revision: 1,
    outcome,
  });
  await assert.rejects(g.transaction(db.root, { ...write, payload: 'b' }, ignore), {
    name: 'IntentReused',
    payload: 'b',
  });
  assert.deepEqual(await row.stored(), ['a']);
});

alsoOnOrms(
  'a late write is refused and recorded, in savepoints, if caught, and beside other statements',
  async (db, row) => {
    const old = await replacedGrant(row.scope, db);
    const refusal = { name: 'Superseded', recorded: true };
    const nested = (tx: Transaction) => db.nested(tx, (inner) => db.nested(inner, (last) => old.admit(last)));
    const note = (tx: Transaction) => db.run(tx, row.insert('late', 'note'));
    await assert.rejects(db.begin(nested), refusal);

    for (const admit of [nested, (tx: Transaction) => old.admit(tx)]) {
      const caught = db.begin(async (tx) => {
        await note(tx);
        await admit(tx).catch(ignore);
        await note(tx).catch(ignore);
      });
      await assert.rejects(caught, (error) => inspect(error).includes('EPOCH_SUPERSEDED'));
    }

    const beside = db.begin(async (tx) => {
      const admitted = old.admit(tx).catch((error: unknown) => error);
      for (let count = 0; count < 20; count++) await note(tx).catch(ignore);
      throw await admitted;
    });
    await assert.rejects(beside, refusal);
    assert.deepEqual(await row.refusals(), Array(4).fill('EPOCH_SUPERSEDED'));

    // The sibling's error starts the rollback while the refusal is being handled.
    const sibling = async (tx: Transaction) => {
      for (;;) await note(tx);
    };
    let admitted: Promise<unknown> = Promise.resolve();
    await assert.rejects(db.begin((tx) => Promise.all([(admitted = old.admit(tx)), sibling(tx)])));
    await assert.rejects(admitted, { name: 'Superseded' });
    assert.deepEqual(await row.stored(), []);
  },
);

onEach('mistakes store nothing: no await, no transaction, a caught SQL error', async (db, row) => {
  await using g = await client.grant(row.scope);
  let forgotten: Promise<unknown> = Promise.resolve();
  const unawaited = db.begin(async (tx) => {
    forgotten = Promise.prototype.then.call(g.admit(tx), undefined, String);
    for (let count = 0; count < 6; count++) await db.run(tx, row.insert('unchecked', 'note'));
  });
  await assert.rejects(unawaited, (error) => inspect(error).includes('await each call'));
  assert.match(String(await forgotten), /not awaited/);
  const detached = db.begin((tx) => {
    forgotten = g.admit(tx).catch(String);
    return db.run(tx, row.insert('unchecked', 'note'));
  });
  await assert.rejects(detached);
  assert.match(String(await forgotten), /Error/);

  await assert.rejects(g.admit(db.root as never, { intent: 'a' }), /two transactions/);
  await db.begin((tx) => assert.rejects(g.advance(tx as never), /in a transaction already/));
  await assert.rejects(
    g.transaction(db.root, () => g.advance(db.root)),
    /wait for it forever/,
  );
  const swallowed = g.transaction(db.root, async (tx) => {
    await db.run(tx, row.insert('undone'));
    await db.run(tx, 'SELECT 1 / 0').catch(ignore);
  });
  await assert.rejects(swallowed, /nothing was stored/);
  assert.deepEqual([await row.stored(), await row.fence()], [[], []]);
});

test('postgres3: the guard sends nothing behind a COMMIT, where PgBouncer would drop the answer', async (t) => {
  const { default: postgres } = await import('postgres3');
  const sent: string[] = [];
  const sql = postgres(server.url(), { max: 1, debug: (_, text) => sent.push(text) });
  t.after(() => sql.end({ timeout: 0 }));
  await using g = await client.grant(subject().scope);
  let forgotten: Promise<unknown> = Promise.resolve();
  await assert.rejects(sql.begin((tx) => void (forgotten = g.admit(tx as never).catch(String))));
  assert.match(String(await forgotten), /ended before the guard had answered/);
  assert.equal(sent.at(-1), 'commit');
});

alsoOnOrms('scopes that are admitted at once are kept until the commit, after their blocks', async (db, row) => {
  const rows = [row, subject()];
  await db.begin(async (tx) => {
    await Promise.all(rows.map(({ scope }) => client.withGrant(scope, (g) => g.admit(tx))));
    await assert.rejects(
      db.nested(tx, () => Promise.reject(new Error('mine'))),
      /mine/,
    );
    for (const { scope, insert } of rows) {
      await assert.rejects(client.grant(scope), { name: 'ScopeHeld' });
      await db.run(tx, insert('kept'));
    }
  });
  await db.begin(async () => {
    for (const { scope, stored } of rows) assert.deepEqual(await client.withGrant(scope, stored), ['kept']);
  });
});

alsoOnOrms('no error or log shows the certificate', async (db, row) => {
  await using g = await client.grant(row.scope);
  const errors: unknown[] = [];
  const keep = (error: unknown) => errors.push(error);
  for (const before of ['SELECT 1 / 0', 'SET TRANSACTION READ ONLY', 'SET LOCAL ROLE limited', 'SELECT']) {
    const failing = db.begin(async (tx) => {
      if (!before.includes('ROLE')) await db.run(tx, 'SET LOCAL log_parameter_max_length_on_error = -1');
      await db.run(tx, before).catch(ignore);
      await g.admit(tx, { scope: 'another' }).then(() => assert.fail(), keep);
    });
    await failing.catch(keep);
  }
  const shown =
    inspect([errors, logged.splice(0)], { depth: 9, showHidden: true, maxArrayLength: null }) + server.log();
  assert.match(inspect(errors), /permission denied for function set_config[^]*CERTIFICATE_INVALID/);
  assert.ok(!shown.includes(g.certificate.slice(-40)));
});

// These tests are imported to share this file's servers, which take seconds to start.
await Promise.all([import('./disconnect.js'), import('./orm-cases.js')]);
