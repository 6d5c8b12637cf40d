// Tests the rule that a write needs a barrier in its database.

import assert from 'node:assert/strict';
import { test, type TestContext } from 'node:test';
import { connect, type ConnectOptions, type Grant } from 'epochd';
import pg from 'pg';
import { RAISE_BARRIER } from '../../src/lease.js';
import { until } from '../support/cluster.js';
import { DRIVERS, open, ORMS } from './drivers.js';
import { Server, sql } from './server.js';
import { admin, nodes, opened, pin, server, subject, waitsForLock } from './stage.js';

const NO_BARRIER = {
  name: 'UsageError',
  message: /\(upgrade step "Name the barriers" in the changelog of 0\.3\.0\)$/,
};

function clientWith(t: TestContext, options: ConnectOptions = {}) {
  const client = connect({ endpoints: nodes.endpoints, ttl: '2m', ...options });
  t.after(() => client.close());
  return client;
}

function install(url: string, ...flags: string[]): Promise<string> {
  return nodes.epochctl('guard', 'install', `--database=${url}`, `--pin=${pin}`, ...flags);
}

test('a job that reads and then writes loses no update to a holder that is paused before its COMMIT', async (t) => {
  const [paused, { id, scope, insert, stored }] = [new pg.Client(server.url()), subject()];
  const pool = new pg.Pool({ connectionString: server.url() });
  t.after(() => Promise.all([paused.end(), pool.end()]));
  await paused.connect();
  // The successor must wait for the paused transaction, however slow this test is.
  await admin("SELECT epoch_guard.configure('patience', '10 minutes')");
  const a = await clientWith(t, { barriers: [pool] }).grant(scope);
  await a.execute(pool, insert('0'));
  await paused.query('BEGIN');
  await a.admit(paused);
  await paused.query("UPDATE report SET body = '1' WHERE id = $1", [id]);
  await nodes.epochctl('revoke', scope);
  const addTen = async (g: Grant) => {
    const [before] = await stored();
    await g.execute(pool, 'UPDATE report SET body = $2 WHERE id = $1', [id, Number(before) + 10]);
  };

  await assert.rejects(clientWith(t).withGrant(scope, addTen), NO_BARRIER);
  const added = clientWith(t, { barriers: [pool] }).withGrant(scope, addTen);
  await until(waitsForLock);
  await paused.query('COMMIT');
  await added;
  assert.deepEqual(await stored(), ['11']);
});

for (const driver of [...DRIVERS, ...ORMS]) {
  test(`${driver}: no write passes without a barrier, and one through another pool counts`, async (t) => {
    const [db, other, row] = [await opened(t, driver), await opened(t, 'pg'), subject()];
    const sql = row.insert('a', 'note');
    await using g = await clientWith(t).grant(row.scope);
    const writes: (() => Promise<unknown>)[] = [
      () => g.execute(db.root, sql),
      () => db.begin((tx) => g.admit(tx).then(() => db.run(tx, sql))),
    ];
    if (!ORMS.includes(driver)) writes.push(() => g.transaction(db.root, (tx) => db.run(tx, sql)));
    for (const write of writes) await assert.rejects(write(), NO_BARRIER);
    // A caller that swallows the error cannot commit.
    await assert.rejects(db.begin((tx) => db.run(tx, sql).then(() => g.admit(tx).catch(() => undefined))));
    assert.deepEqual([await row.stored(), await row.fence()], [[], []]);

    await g.advance(other.root);
    for (const write of writes) await write();
    assert.equal((await row.stored()).length, writes.length);
  });
}

test("a grant's barriers add to the client's, and an empty list waives the rule", async (t) => {
  const { root } = await opened(t, 'pg');
  const gateway = { [RAISE_BARRIER]: () => Promise.resolve() };
  const cases: [object[] | undefined, object[] | undefined, 'raised' | 'waived' | 'refused'][] = [
    [[root], undefined, 'raised'],
    [[root], [gateway], 'raised'],
    [[root], [], 'raised'],
    [[gateway], [root], 'raised'],
    [[], undefined, 'waived'],
    [undefined, [], 'waived'],
    [[gateway], [], 'waived'],
    [[], [gateway], 'refused'],
    [[gateway], undefined, 'refused'],
  ];
  for (const [ofClient, barriers, expected] of cases) {
    const row = subject();
    await using g = await clientWith(t, { barriers: ofClient }).grant(row.scope, { barriers });
    assert.deepEqual(await row.fence(), expected === 'raised' ? [g.epoch] : []);
    const written = g.execute(root, row.insert('a'));
    await (expected === 'refused' ? assert.rejects(written, NO_BARRIER) : written);
  }
  assert.throws(() => connect({ barriers: root as never }), /must be an array/);
});

test('a barrier counts only for its own grant, its own step and its own guard', async (t) => {
  const [{ root }, row] = [await opened(t, 'pg'), subject()];
  const write = (g: Grant) => g.execute(root, 'SELECT');
  const client = clientWith(t);
  const handle = await client.withGrant(row.scope, { barriers: [root] }, (g) => write(g).then(() => g.detach()));
  const barriers = [{ [RAISE_BARRIER]: () => Promise.resolve() }];
  await assert.rejects(client.withResumed(handle, { step: 1, barriers }, write), NO_BARRIER);
  await client.withResumed(handle, { step: 2, barriers: [root] }, write);
  await assert.rejects(client.withResumed(handle, { step: 3, besideFrom: 2, barriers }, write), NO_BARRIER);
  await client.release(handle);
  await assert.rejects(client.withGrant(row.scope, write), NO_BARRIER);

  await install(server.url('admin'), '--schema=second', '--writer=app');
  await assert.rejects(clientWith(t, { guardSchema: 'second' }).withGrant(row.scope, write), NO_BARRIER);
});

test('a barrier counts through a pooler and after a failover, but not in another database', async (t) => {
  const shard = await Server.start();
  t.after(() => shard.stop());
  await admin('CREATE DATABASE other');
  const others = [server.url('admin', 'other'), shard.url('admin')];
  for (const url of others) await install(url);
  const client = clientWith(t, { barriers: [(await opened(t, 'pg', await server.pgbouncer())).root] });
  await using g = await client.grant(subject().scope);
  const writeTo = async (url: string) => {
    const db = await open('pg', url);
    await g.execute(db.root, 'SELECT').finally(db.close);
  };

  await writeTo(server.url());
  for (const url of others) {
    await assert.rejects(writeTo(url), NO_BARRIER);
    assert.deepEqual(await sql(url, 'SELECT scope FROM epoch_guard.fences'), []);
  }
  const promoted = await Server.start(server);
  t.after(() => promoted.stop());
  await writeTo(promoted.url());
});

test('grants that were acquired together each raise a barrier, and write in one transaction', async (t) => {
  const [one, other] = [subject(), subject()];
  const pool = new pg.Pool({ connectionString: server.url(), max: 1 });
  t.after(() => pool.end());
  await clientWith(t, { barriers: [pool] }).withAllGrants([one.scope, other.scope], async ([a, b]) => {
    assert.deepEqual([await one.fence(), await other.fence()], [[a.epoch], [b.epoch]]);
    await a.transaction(pool, async (tx) => {
      await b.admit(tx);
      await tx.query(one.insert('a'));
      await tx.query(other.insert('b'));
    });
  });
  assert.deepEqual([await one.stored(), await other.stored()], [['a'], ['b']]);
});
