import assert from 'node:assert/strict';
import { cpSync, mkdtempSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { after, beforeEach, test } from 'node:test';
import { connect, type EpochError, type Grant, type GrantOptions, Unavailable } from 'epochd';
import { startCluster } from 'epochd/testing';
import pg from 'pg';
import { Server, sql } from '../postgres/server.js';
import { IS_LONG, run, setting, until } from '../support/cluster.js';

const client = connect({ endpoints: '://', tokenFile: '/nowhere', ttl: '10m' });
const [cluster, server] = await Promise.all([startCluster(), Server.start()]);
beforeEach(() => cluster.reset());
after(() => Promise.all([cluster.stop(), server.stop()]));

async function database(name: string) {
  await sql(server.url('admin'), `CREATE DATABASE ${name}`);
  const url = server.url('admin', name);
  const pool = new pg.Pool({ connectionString: url });
  const write = (g: Grant) => g.transaction(pool, { intent: 'once' }, (_, admission) => admission.replayed);
  const isReplayed = () => client.withGrant('x', { barriers: [pool] }, write);
  return { url, pool, write, isReplayed, [Symbol.asyncDispose]: () => pool.end() };
}

test('an expiry looks like a real one, and a revoke does not', async () => {
  const ending = (scope: string, options: GrantOptions, work: (g: Grant) => Promise<unknown>) =>
    client.withGrant(scope, options, work).catch((it: unknown) => [(it as Error).name, (it as EpochError).reason]);
  const real = await ending('a', { ttl: '2s', stallLimit: '1s' }, (g) => until(() => g.signal.aborted));
  assert.deepEqual(await ending('-b', { lockDelay: '10m' }, () => cluster.expire('-b')), real);
  await assert.rejects(client.grant('-b'), { reason: 'LOCK_DELAYED' });
  assert.deepEqual(await ending('-c', {}, () => cluster.revoke('-c')), ['GrantLost', 'EPOCH_SUPERSEDED']);
});

test('an unaware worker writes until the guard refuses', async () => {
  await using db = await database('unaware');
  await cluster.installGuard(db.url);
  const work = client.withGrant('x', { barriers: [db.pool] }, async (g) => {
    await cluster.expire('x', { unaware: true });
    await db.write(g);
    await client.withGrant('x', { barriers: [db.pool] }, () => g.check());
    await db.write(g);
  });
  await assert.rejects(work, { name: 'Superseded', intentRecorded: true });
});

test('a holder in another process expires too', async () => {
  await assert.rejects(cluster.expire('x'), /nobody holds/);
  await assert.rejects(cluster.waitUntilHeld('x', { timeout: 0 }), /nobody has taken/);
  const worker = run(setting('EPOCHCTL_BIN'), ['run', 'x', '--holder=h', '--ttl=10m', '--', 'sleep', '100']);
  await cluster.waitUntilHeld('x');
  await assert.rejects(cluster.expire('x', { unaware: true }), /another process/);
  await Promise.all([cluster.expire('x'), assert.rejects(worker, /lost|expired|no longer/i)]);
});

test('a client never returns to its own cluster, and variables do', async () => {
  const source = `
    import { connect } from 'epochd';
    import { startCluster } from 'epochd/testing';
    const client = connect({ deadline: '2s' });
    const cluster = await startCluster();
    console.log(process.env.EPOCHCTL_SESSION);
    await client.grant('x');
    await cluster.stop();
    console.log(process.env.EPOCHCTL_SESSION, await client.grant('x').catch((error) => error.name));`;
  const env = { ...process.env, EPOCHCTL_SESSION: 'own' };
  const { stdout } = await run(process.execPath, ['--input-type=module', '-e', source], { env });
  assert.equal(stdout, 'undefined\nown Unavailable\n');
});

test("only a finished run's pin is replaced, and its intents are forgotten", async () => {
  await using db = await database('pinned');
  await using earlier = await startCluster();
  await earlier.installGuard(db.url);
  assert.deepEqual([await db.isReplayed(), await db.isReplayed()], [false, true]);
  await assert.rejects(cluster.installGuard(db.url), /in use by another test cluster/);
  await earlier.stop();
  await assert.rejects(earlier.reset(), /has stopped/);
  await cluster.installGuard(db.url);
  assert.equal(await db.isReplayed(), false);
  await cluster.reset();
  assert.equal(await db.isReplayed(), false);

  // Pin the guard to another cluster, as if the database went into real use. The test cluster's comment stays.
  await sql(db.url, 'SELECT epoch_guard.pin($1, true)', earlier.pin);
  await cluster.reset();
  await assert.rejects(cluster.installGuard(db.url, { schema: 'Epoch_Guard ' }), /may be a real one/);
  assert.deepEqual(await sql(db.url, 'SELECT scope FROM epoch_guard.fences'), ['x']);
  await cluster.installGuard(db.url, { replacePin: earlier.pin });
  assert.equal(await db.isReplayed(), false);
});

test('a project that has only postgres.js gets the guard too', { skip: !IS_LONG }, async (t) => {
  await using db = await database('other_driver');
  const cwd = mkdtempSync(join(tmpdir(), 'epochd-project-'));
  t.after(() => rmSync(cwd, { recursive: true }));
  for (const it of ['package.json', 'dist', 'node_modules/postgres']) cpSync(it, join(cwd, it), { recursive: true });
  const source = `
    const cluster = await (await import('epochd/testing')).startCluster();
    await cluster.installGuard('${db.url}');
    await cluster.reset();
    process.stdout.write(cluster.pin);`;
  const { stdout } = await run(process.execPath, ['--input-type=module', '-e', source], { cwd });
  assert.deepEqual(await sql(db.url, "SELECT epoch_guard.status() ->> 'pin'"), [stdout]);
});

test('a wrong program or option is named', async (t) => {
  const own = setting('EPOCHD_BIN');
  t.after(() => (process.env.EPOCHD_BIN = own));
  process.env.EPOCHD_BIN = '/nowhere';
  await assert.rejects(startCluster(), /is not a program/);
  process.env.EPOCHD_BIN = 'ls';
  await assert.rejects(startCluster(), (it) => it instanceof Unavailable && /has ended.*option/s.test(it.message));
  await assert.rejects(cluster.expire('x', { aware: false } as object), /no option/);
});

test('a replaced attempt learns which write was refused, and a reset forgets the attempts', async () => {
  await using db = await database('attempts');
  await cluster.installGuard(db.url);
  const replaced = client.withGrant('x', { task: 'job', attempt: 1, barriers: [db.pool] }, async (g) => {
    await db.write(g);
    assert.equal(await client.withGrant('x', { task: 'job', attempt: 2, barriers: [db.pool] }, db.write), true);
    await db.write(g);
  });
  await assert.rejects(replaced, { name: 'AttemptReplaced', intent: 'once', intentRecorded: true, recorded: true });
  await cluster.reset();
  assert.equal(await client.withGrant('x', { task: 'job', attempt: 1, barriers: [db.pool] }, db.write), false);
});
