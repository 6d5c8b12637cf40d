// Tests the behaviour that does not depend on the driver, and the features that only some drivers have.

import assert from 'node:assert/strict';
import { AsyncResource } from 'node:async_hooks';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { gunzipSync } from 'node:zlib';
import { drizzle } from 'drizzle-orm/node-postgres';
import { connect, kyselyDialect } from 'epochd';
import { Kysely, PostgresDialect } from 'kysely';
import pg from 'pg';
import postgres from 'postgres';
import { run, setting, until } from '../support/cluster.js';
import { Server, sql } from './server.js';
import { admin, client, env, nodes, opened, pin, replacedGrant, server, subject, waitsForLock } from './stage.js';

const ignore = () => undefined;

/** Returns the script that installs the guard of an earlier version. */
function earlierGuard(version: number, schema: string): string {
  const sample = join(setting('EPOCHD_TEST_PACKAGE'), '../../tests/samples/guard-steps.sql.gz');
  const steps = gunzipSync(readFileSync(sample)).toString();
  const chosen = steps.split(/(?<=\nCOMMIT;\n)/).slice(0, version);
  return chosen.join('').replaceAll('epoch_guard', schema);
}

test("the manual's examples run", async () => {
  const { stdout } = await run(process.execPath, ['test/postgres/manual.js'], { env });
  assert.equal(stdout, 'signed\nsigned\nfalse 1\n');
  assert.deepEqual(await admin("SELECT body FROM report WHERE id = 'note'"), ['by Drizzle, signed by Ada.']);
});

test('a grant that has ended writes nothing, even where the guard would admit it', async (t) => {
  const [db, row] = [await opened(t, 'pg'), subject()];
  const old = await client.withGrant(row.scope, { barriers: [db.root] }, (g) => g);
  await assert.rejects(
    old.transaction(db.root, () => assert.fail()),
    { name: 'GrantLost' },
  );
  await assert.rejects(
    db.begin((tx) => old.admit(tx).catch(ignore)),
    { name: 'GrantLost' },
  );
  assert.deepEqual(await admin('SELECT revision FROM epoch_guard.fences WHERE scope = $1', row.scope), ['0']);
});

test('a refused write of a new holder raises the fence, at any isolation level', async (t) => {
  const [{ root }, row] = [await opened(t, 'postgres'), subject()];
  const old = await client.withGrant(row.scope, (g) => g.transaction(root, { intent: 'a' }, () => g));
  await using g = await client.grant(row.scope);
  const stale = g.transaction(root, { expectedRevision: 0, isolationLevel: 'serializable' }, ignore);
  await assert.rejects(stale, { name: 'RevisionMismatch', recorded: true });
  assert.deepEqual(await row.fence(), [g.epoch]);
  await assert.rejects(old.transaction(root, { intent: 'a' }, ignore), { intentRecorded: true, intent: 'a' });
});

test("a barrier waits for the previous holder's admitted write", async (t) => {
  const [db, other, row] = [await opened(t, 'pg'), await opened(t, 'pg'), subject()];
  await admin("SELECT epoch_guard.configure('patience', '1 min')");
  const old = await client.grant(row.scope);
  const { seen } = await old.transaction(db.root, async (tx) => {
    await nodes.epochctl('revoke', row.scope);
    const seen = client.withGrant(row.scope, { barriers: [other.root] }, row.stored);
    await until(waitsForLock);
    await db.run(tx, row.insert('last'));
    return { seen };
  });
  assert.deepEqual(await seen, ['last']);
});

test('single connections work, and keep the scope until any form of commit or their end', async (t) => {
  const single = new pg.Client(server.url());
  const pool = postgres(server.url());
  const kysely = new Kysely({
    dialect: kyselyDialect(new pg.Pool({ connectionString: server.url() }), (pool) => new PostgresDialect({ pool })),
  });
  t.after(() => Promise.all([single.end(), pool.end({ timeout: 0 }), kysely.destroy()]));
  await single.connect();
  const reserved = await pool.reserve();
  const { scope } = subject();
  await client.withGrant(scope, { barriers: [single, reserved, drizzle(single)] }, async (g) => {
    for (const idle of [single, reserved]) await assert.rejects(g.admit(idle), /not in a transaction/);
    const both = await Promise.allSettled([g.transaction(single, ignore), g.transaction(single, ignore)]);
    assert.deepEqual(
      both.map(({ status }) => status),
      ['fulfilled', 'rejected'],
    );
  });
  const controlled = await kysely.startTransaction().execute();
  await reserved`BEGIN`;
  const ends = [
    [controlled, () => controlled.commit().execute()],
    [reserved, () => reserved`/* mine */ commit`],
    [single, () => single.query('SELECT 1; COMMIT')],
    [single, () => new Promise((resolve) => single.query('END', resolve))],
    [single, () => single.end()],
  ] as const;
  for (const [tx, end] of ends) {
    if (tx === single) await single.query('BEGIN');
    await client.withGrant(scope, { wait: '1m' }, (g) => g.admit(tx));
    await assert.rejects(client.grant(scope), /transaction/);
    await end();
  }
  await client.withGrant(scope, { wait: '1m' }, ignore);
  assert.ok(!Object.hasOwn(single, 'query'));
});

test('a terminated connection is no loss while the grant is held', async (t) => {
  const db = await opened(t, 'pg');
  await using g = await client.grant(subject().scope);
  const ended = g.transaction(db.root, (tx) => db.run(tx, 'SELECT pg_terminate_backend(pg_backend_pid())'));
  await assert.rejects(ended, { code: '57P01' });
  assert.deepEqual([await g.advance(db.root), await g.advance(db.root)], [true, false]);
});

test('wrong arguments are named', async (t) => {
  const db = await opened(t, 'pg');
  await using g = await client.grant(subject().scope);
  for (const other of [undefined, null, server.url(), {}, { $queryRaw: ignore }]) {
    await assert.rejects(g.admit(other as never), /not a database or a transaction that epochd knows/);
  }
  await assert.rejects(g.admit(Promise.resolve() as never), /await it first/);
  const wrong = [
    { expected_revision: 1 },
    { expectedRevision: '1' },
    { payload: 'a' },
    { intent: '' },
    { isolationLevel: 'x' },
  ];
  for (const options of wrong) {
    const message = new RegExp(Object.keys(options).join());
    await assert.rejects(g.transaction(db.root, options as never, ignore), { name: 'UsageError', message });
  }
  await assert.rejects(
    db.begin((tx) => g.finish(tx, 'unknown', '')),
    /has not admitted the intent/,
  );
});

test('the guard of 0.2.0 in another schema says what it lacks, and is given its bundles', async (t) => {
  const db = await opened(t, 'pg');
  await using other = connect({ endpoints: nodes.endpoints, guardSchema: 'order', barriers: [] });
  await using g = await other.grant(subject().scope);
  await assert.rejects(g.advance(db.root), { name: 'NotReady', message: /not installed in schema order/ });
  await admin(earlierGuard(21, '"order"'));
  await assert.rejects(g.advance(db.root), { name: 'NotReady', message: /--writer/ });
  await admin(`SELECT "order".allow('app'), "order".pin($1)`, pin);
  // The import of trust bundles is committed before the caller's work, so that it blocks no other writer.
  const keys = () => admin(`SELECT keys <> '{}' FROM "order".config FOR UPDATE NOWAIT`);
  assert.deepEqual(await g.transaction(db.root, keys), [true]);
});

test('a guard from before 0.2.0 is refused, with the upgrade step', async (t) => {
  const db = await opened(t, 'pg');
  const refusal = { name: 'NotReady', message: /guard install.*upgrade step "Stop a cluster older than 0.2.0"/ };
  for (const version of [6, 20]) {
    const guardSchema = `version_${version}`;
    await admin(earlierGuard(version, guardSchema));
    await admin(`SELECT ${guardSchema}.allow('app'), ${guardSchema}.pin($1)`, pin);
    await using other = connect({ endpoints: nodes.endpoints, guardSchema, barriers: [] });
    await using g = await other.grant(subject().scope);
    await assert.rejects(g.advance(db.root), refusal);
    await assert.rejects(g.execute(db.root, 'SELECT'), refusal);
    assert.deepEqual(await admin(`SELECT 1 FROM ${guardSchema}.fences`), []);
  }
});

test("a grant's first call is one statement, also in the guard of 0.2.0", async (t) => {
  const db = new pg.Client(server.url());
  await db.connect();
  t.after(() => db.end());
  const query = t.mock.method(db, 'query');
  for (const [schema, script] of [
    ['present', await nodes.epochctl('guard', 'sql', '--schema=present')],
    ['released', earlierGuard(21, 'released')],
  ] as const) {
    await admin(script);
    // Set `skew` to 0, because the guard challenges certificates from within `skew` of the server's start.
    await admin(`SELECT ${schema}.allow('app'), ${schema}.pin($1), ${schema}.configure('skew', '0')`, pin);
    await using other = connect({ endpoints: nodes.endpoints, guardSchema: schema, barriers: [] });
    const job = () => other.withGrant(subject().scope, (g) => g.transaction(db, (_, { revision }) => revision));
    await job();
    query.mock.resetCalls();
    assert.equal(await job(), 1);
    const sent = query.mock.calls.map((call) => JSON.stringify(call.arguments[0]));
    const called = sent.flatMap((text) => /set_config|(?<=FROM \S+\.)(admit|advance|import)\w*/.exec(text)?.[0] ?? []);
    assert.deepEqual(called, ['admit_at_once']);
  }
});

test('after a failover holders write on, former ones do not, and without the cluster nobody does', async (t) => {
  const promoted = await Server.start(server);
  t.after(() => promoted.stop());
  await sql(promoted.url('admin'), "SELECT epoch_guard.configure('skew', '5 min')");
  let isCutOff = false;
  const flaky: typeof fetch = (...values) => (isCutOff ? Promise.reject(new TypeError('cut off')) : fetch(...values));
  await using holder = connect({ endpoints: nodes.endpoints, ttl: '2m', deadline: '5s', fetch: flaky, barriers: [] });
  for (const driver of ['kysely/pg', 'drizzle/postgres']) {
    const [db, row] = [await opened(t, driver, promoted.url()), subject()];
    // The fence that would refuse the old grant is raised only on the old primary, so the promoted server lacks it.
    const old = await replacedGrant(row.scope, await opened(t, driver));
    await assert.rejects(old.advance(db.root), { name: 'GrantLost' });
    await using g = await holder.grant(row.scope);
    const isChallenged = () =>
      sql(promoted.url(), 'SELECT epoch_guard.challenge($1, $2) IS NOT NULL', g.certificate, g.scope);
    assert.deepEqual(await isChallenged(), [true]);
    isCutOff = driver === 'kysely/pg';
    if (isCutOff) await assert.rejects(g.advance(db.root), { name: 'Unavailable', message: /promoted/ });
    isCutOff = false;
    await db.begin((tx) => g.admit(tx).then(() => db.run(tx, row.insert('after'))));
    assert.deepEqual(await isChallenged(), [false]);
    await assert.rejects(old.advance(db.root), { name: 'Superseded', recorded: true });
  }
});

test('a holder gets a fresh certificate when its key is retired', async (t) => {
  const db = await opened(t, 'pg');
  await using g = await client.grant(subject().scope);
  // Answer the new server's challenge first. Answering it later would also fetch a fresh certificate, and the
  // test could not tell that from the renewal that it checks.
  await g.advance(db.root);
  const first = g.certificate;
  const { kid } = JSON.parse(Buffer.from(first.replace(/\..*/, ''), 'base64url').toString()) as { kid: string };
  const keys = () => nodes.epochctl('key', 'list', '--output=json');
  const listed = JSON.parse(await keys()) as { keys: { kid: string; node: number }[] };
  await nodes.epochctl('key', 'rotate', `--node=${String(listed.keys.find((key) => key.kid === kid)?.node)}`);
  await until(async () => (await keys()).includes('aging'));
  await nodes.epochctl('key', 'retire', '--', kid);
  await until(async () => {
    await admin('SELECT epoch_guard.import_bundles($1)', await nodes.epochctl('key', 'bundle'));
    return (await admin('SELECT epoch_guard.needs_bundles($1)', first))[0];
  });
  assert.deepEqual(await admin('SELECT epoch_guard.challenge($1, $2)', first, g.scope), [null]);
  await db.begin((tx) => g.admit(tx));
  assert.notEqual(g.certificate, first);
});

test('a transaction has the isolation level that it asks for', async (t) => {
  const pool = (await opened(t, 'pg')).root as pg.Pool;
  await using g = await client.grant(subject().scope);
  const options = { isolationLevel: 'serializable' } as const;
  const { rows } = await g.transaction(pool, options, (tx) => tx.query('SHOW transaction_isolation'));
  assert.deepEqual(rows, [{ transaction_isolation: 'serializable' }]);
});

test('where serializable is the default, a barrier outlasts the commit that it waits for', async (t) => {
  const options = '-c default_transaction_isolation=serializable';
  const [db, pool] = [await opened(t, 'pg'), new pg.Pool({ connectionString: server.url(), options })];
  t.after(() => pool.end());
  await using g = await client.grant(subject().scope, { barriers: [pool] });
  const advanceOutside = AsyncResource.bind(() => g.advance(pool));
  const { barrier } = await g.transaction(db.root, async () => {
    const barrier = advanceOutside();
    await until(waitsForLock);
    return { barrier };
  });
  assert.equal(await barrier, false);
});
