// Tests `grant.execute`: the same results on every driver, and one round trip on pools of pg and postgres.js 4.

import assert from 'node:assert/strict';
import { createHash } from 'node:crypto';
import { once } from 'node:events';
import { type AddressInfo, connect, createServer } from 'node:net';
import { test, type TestContext } from 'node:test';
import { inspect } from 'node:util';
import type { Database } from 'epochd';
import pg from 'pg';
import postgres from 'postgres';
import { statementStarts } from '../../src/postgres/one-statement.js';
import { until } from '../support/cluster.js';
import { DRIVERS, ORMS } from './drivers.js';
import { admin, client, formerGrant, nodes, opened, replacedGrant, server, subject, waitsForLock } from './stage.js';

const INSERT = 'INSERT INTO report VALUES ($1, $2)';
// The table `note` is not protected, so only the package keeps a replay or a refused write from changing it.
const NOTE = 'INSERT INTO note VALUES ($1, $2)';
const TERMINATE_WAITER = 'SELECT pg_terminate_backend(pid) FROM pg_locks WHERE NOT granted';

// The guard challenges grants that are made within `skew` of the server's start.
await admin("SELECT epoch_guard.configure('skew', '0')");
await admin('CREATE EXTENSION pg_stat_statements');

/** Makes the first call on this pool, which finds out what the guard can do. */
async function used(root: Database): Promise<Database> {
  await client.withGrant(subject().scope, (g) => g.advance(root));
  return root;
}

/** Returns a connection in an open transaction. */
async function begun(t: TestContext): Promise<pg.Client> {
  const tx = new pg.Client(server.url());
  await tx.connect();
  t.after(() => tx.end());
  await tx.query('BEGIN');
  return tx;
}

/** Starts a proxy for the server, which counts the ReadyForQuery messages. Each of them ends a round trip. */
async function counting(t: TestContext) {
  const url = new URL(server.url());
  const [port, counted] = [Number(url.port), { url, trips: 0 }];
  const proxy = createServer((socket) => {
    const onward = connect(port, '127.0.0.1');
    for (const end of [socket, onward]) end.on('error', () => undefined);
    onward.on('data', (bytes) => (counted.trips += bytes.toString('latin1').split('Z\0\0\0\x05').length - 1));
    socket.pipe(onward).pipe(socket);
  });
  await once(proxy.listen(0, '127.0.0.1'), 'listening');
  t.after(() => proxy.close());
  url.port = String((proxy.address() as AddressInfo).port);
  return counted;
}

for (const driver of [...DRIVERS, ...ORMS]) {
  test(`${driver}: a write gives its rows, and a replay or a refusal changes nothing`, async (t) => {
    // The server keeps the text of a statement's first use only.
    await admin('SELECT pg_stat_statements_reset()');
    const [db, row] = [await opened(t, driver), subject()];
    const old = await replacedGrant(row.scope, db);
    await using g = await client.grant(row.scope);
    const results = [
      await g.execute(db.root, NOTE, [row.id, 'a'], { intent: 'one' }),
      await g.execute(db.root, NOTE, [row.id, 'a'], { intent: 'one' }),
      await g.execute(db.root, "UPDATE note SET body = 'b' WHERE id = $1 RETURNING body", [row.id]),
    ];
    assert.deepEqual(
      results.map(({ replayed, revision, rowCount, rows }) => [replayed, revision, rowCount, rows]),
      [
        [false, 1, 1, []],
        [true, 1, 0, []],
        [false, 2, 1, [{ body: 'b' }]],
      ],
    );
    const stale = g.execute(db.root, NOTE, [row.id, 'stale'], { expectedRevision: 7 });
    await assert.rejects(stale, { name: 'RevisionMismatch', recorded: true });
    await assert.rejects(old.execute(db.root, NOTE, [row.id, 'late']), { name: 'Superseded', recorded: true });
    for (const text of [`SELECT; COMMIT; INSERT INTO note VALUES ('${row.id}', 'bare')`, '-- later\n;', 'rollback']) {
      await assert.rejects(g.execute(db.root, text), { name: 'UsageError', message: /one statement/ });
    }
    await db.begin((tx) => g.admit(tx));
    assert.deepEqual(await row.stored(), ['b']);

    const kept = (await admin('SELECT query FROM pg_stat_statements')).join('\n');
    assert.match(kept, /record_refusal/);
    // Each certificate begins with these letters, which encode `{"`.
    assert.doesNotMatch(kept, /'eyJ/);
  });
}

test('statements are counted as the server counts them', async (t) => {
  const pieces = ["'", "E'", '"', '\\', '$$', '$a$', '/*', '*/', '--', '\n', '\r', ' ', 'a', 'é'];
  pieces.push("'\n'", ';', ';', '; SELECT ', '; SELECT ');
  const [db, verdicts] = [new pg.Client(server.url()), { one: 0, several: 0 }];
  await db.connect();
  t.after(() => db.end());
  for (let seed = 0; seed < 10_000; seed++) {
    const bytes = createHash('sha256').update(String(seed)).digest();
    const text = `SELECT ${[...bytes.subarray(0, 1 + (seed % 8))].map((byte) => pieces[byte % pieces.length]).join('')}`;
    const verdict = [...statementStarts(text)].length > 1 ? 'several' : 'one';
    // A name makes pg prepare the text. Most texts are no valid SQL, and then any verdict is right.
    const answer = await db.query({ text, name: String(seed) }).then(() => '', String);
    if (answer && !answer.includes('multiple commands')) continue;
    assert.equal(verdict, answer ? 'several' : 'one', text);
    verdicts[verdict] += 1;
  }
  assert.ok(Math.min(verdicts.one, verdicts.several) > 200, inspect(verdicts));
});

for (const driver of ['pg', 'pg with its option pipeline', 'postgres']) {
  test(`${driver}: the writes of a grant and of a step take one round trip each, even at once`, async (t) => {
    const [proxy, row] = [await counting(t), subject()];
    const connectionString = proxy.url.href;
    const pool =
      driver === 'postgres'
        ? postgres(connectionString, { max: 1 })
        : new pg.Pool({ connectionString, max: 1, pipeline: driver !== 'pg' });
    t.after(() => pool.end());
    await used(pool);
    // postgres.js needs more round trips when a connection first meets a statement.
    await client.withGrant(subject().scope, (g) => g.execute(pool, NOTE, ['', '']));
    proxy.trips = 0;
    await using g = await client.grant(row.scope);
    await Promise.all(['a', 'b', 'c'].map((body) => g.execute(pool, NOTE, [row.id, body], { intent: body })));
    assert.deepEqual([proxy.trips, await row.stored()], [3, ['a', 'b', 'c']]);

    await using step = await client.resume(await g.detach(), { step: 1, attempt: 1, barriers: [pool] });
    proxy.trips = 0;
    await step.execute(pool, NOTE, [row.id, 'd'], { intent: step.taskIntent() });
    assert.equal(proxy.trips, 1);
  });
}

for (const driver of ['pg', 'postgres']) {
  const pool = async (t: TestContext, url?: string) => used((await opened(t, driver, url)).root);

  test(`${driver}: a new column fails no call`, async (t) => {
    const [db, row] = [await pool(t), subject()];
    await using g = await client.grant(row.scope);
    await admin(`CREATE TABLE wide_${driver} AS SELECT 1 AS a; GRANT SELECT ON wide_${driver} TO app`);
    const read = async () => (await g.execute(db, `SELECT * FROM wide_${driver}`)).rows;
    assert.deepEqual(await read(), [{ a: 1 }]);
    await admin(`ALTER TABLE wide_${driver} ADD b int`);
    assert.deepEqual(await read(), [{ a: 1, b: null }]);
  });

  test(`${driver}: a holder that has ended, or has not noticed its successor, writes nothing`, async (t) => {
    const [root, ended, row] = [await pool(t), subject(), subject()];
    await assert.rejects((await formerGrant(ended.scope)).execute(root, NOTE, [ended.id, 'late']), {
      name: 'GrantLost',
    });
    const old = await client.grant(row.scope);
    t.after(() => old.release());
    await old.execute(root, NOTE, [row.id, 'first']);
    // Raise the fence as a successor would, so that the holder hears nothing from the cluster.
    await admin("UPDATE epoch_guard.fence SET epoch = epoch + 1, verified = '{}' WHERE scope = $1", row.scope);
    await assert.rejects(old.execute(root, NOTE, [row.id, 'late']), { name: 'Superseded', recorded: true });
    assert.deepEqual([await ended.stored(), await row.stored()], [[], ['first']]);
  });

  test(`${driver}: a write reads the previous holder's last commit`, async (t) => {
    const [root, previous, row] = [await pool(t), await begun(t), subject()];
    const old = await client.withGrant(row.scope, (g) => g.execute(root, INSERT, [row.id, 'first']).then(() => g));
    await previous.query('SELECT epoch_guard.admit($1, $2)', [old.certificate, row.scope]);
    await previous.query("UPDATE report SET body = 'last' WHERE id = $1", [row.id]);
    await using g = await client.grant(row.scope);
    const write = g.execute(root, 'INSERT INTO note SELECT * FROM report WHERE id = $1', [row.id]);
    await until(waitsForLock);
    await previous.query('COMMIT');
    await write;
    assert.deepEqual(await row.stored(), ['last', 'last']);
  });

  test(`${driver}: the statement is sent as it is, also through a pooler`, async (t) => {
    const [root, row] = [await pool(t, await server.pgbouncer()), subject()];
    await using g = await client.grant(row.scope);
    const cases: [string, unknown[], object[]][] = [
      [`WITH n AS (${NOTE} RETURNING body) TABLE n;`, [row.id, 'a'], [{ body: 'a' }]],
      ["SELECT '100% $1' AS text -- a comment", [], [{ text: '100% $1' }]],
      ["/* first */ SELECT $1::jsonb ->> 'a' AS text", [{ a: 'b' }], [{ text: 'b' }]],
      ["SELECT $1::jsonb ->> 'a' AS text", [{ a: 'b' }], [{ text: 'b' }]],
      ["SELECT 'a; b' AS text; -- c; d", [], [{ text: 'a; b' }]],
      ['DO $$ BEGIN NULL; END $$', [], []],
    ];
    for (const [sql, params, rows] of cases) assert.deepEqual((await g.execute(root, sql, params)).rows, rows);
    await g.execute(root, row.insert('b; c'));
    assert.deepEqual(await row.stored(), ['a', 'b; c']);
    const level = "SELECT current_setting('transaction_isolation') AS level";
    const { rows } = await g.execute(root, level, [], { isolationLevel: 'serializable' });
    assert.deepEqual(rows, [{ level: 'serializable' }]);
  });

  test(`${driver}: a statement that fails or is never sent leaves no intent, and shows no certificate`, async (t) => {
    const [root, row] = [await pool(t), subject()];
    await using g = await client.grant(row.scope);
    const failures: [string, unknown[]][] = [
      ['SELECT $1::jsonb', [{ big: 1n }]],
      ['SELECT $1::jsonb[]', [[{ big: 1n }]]],
      [INSERT, [row.id]],
      [INSERT, ['of another scope', '']],
      ['SELECT 1 / $1', [0]],
      ['SELECT FROM FROM', []],
    ];
    for (const [sql, params] of failures) {
      const isClean = (error: unknown) => !inspect(error, { showHidden: true, depth: 5 }).includes(g.certificate);
      await assert.rejects(g.execute(root, sql, params, { intent: 'one' }), isClean, sql);
    }
    assert.equal((await g.execute(root, INSERT, [row.id, 'a'], { intent: 'one' })).replayed, false);
    assert.ok(!server.log().includes(g.certificate));
  });

  test(`${driver}: a connection that breaks leaves the write in doubt`, async (t) => {
    const [root, other, row] = [await pool(t), await begun(t), subject()];
    await other.query('SELECT pg_advisory_xact_lock(7)');
    const g = await client.grant(row.scope);
    t.after(() => g.release());
    const write = g.execute(root, 'SELECT pg_advisory_xact_lock(7)').catch((error: unknown) => error);
    await until(waitsForLock);
    await nodes.epochctl('revoke', row.scope, `--epoch=${g.epoch}`);
    await admin(TERMINATE_WAITER);
    assert.match(String(await write), /GrantLost.*may be stored/);
  });
}

test('a call takes no transaction of the caller, and checks its arguments', async (t) => {
  const [db, row] = [await opened(t, 'pg'), subject()];
  await using g = await client.grant(row.scope);
  await assert.rejects(g.execute(await begun(t), 'SELECT'), /in a transaction already/);
  await assert.rejects(g.execute(db.root, 'SELECT', { intent: 'a' } as never), /as an array/);
  await assert.rejects(g.execute(db.root, 'SELECT', [], { intend: 'a' } as never), { name: 'UsageError' });
});
