// A cluster and a guarded database for one test file. Only the table `report` is protected.

import { randomUUID } from 'node:crypto';
import { after, type TestContext } from 'node:test';
import { connect, type Grant } from 'epochd';
import { Nodes } from '../support/cluster.js';
import { type Db, open } from './drivers.js';
import { Server, sql } from './server.js';

export const [nodes, server] = await Promise.all([Nodes.start(3), Server.start()]);
export const client = connect({ endpoints: nodes.endpoints, ttl: '2m', barriers: [] });
export const pin = (await nodes.epochctl('key', 'pin', `--root=${nodes.folder}/root-key.json`)).trim();
export const env = { ...process.env, ...nodes.env, DATABASE_URL: server.url(), OWNER_URL: server.url('admin') };
export const admin = (text: string, ...values: unknown[]) => sql(server.url('admin'), text, ...values);

after(async () => {
  await client.close();
  nodes.stop();
  await server.stop();
});

await admin('CREATE ROLE app LOGIN; CREATE ROLE keeper');
await nodes.epochctl(
  'guard',
  'install',
  `--database=${env.OWNER_URL}`,
  `--pin=${pin}`,
  '--owner=keeper',
  '--writer=app',
);
await admin(`CREATE TABLE report (id text, body text); CREATE TABLE note (LIKE report);
  GRANT SELECT, INSERT, UPDATE ON report, note TO app; SELECT epoch_guard.protect('report', 'reports/{id}')`);

/** Returns a new row id, with its scope and the queries that tests run about it. */
export function subject() {
  const id = randomUUID();
  const scope = `reports/${id}`;
  return {
    id,
    scope,
    insert: (body: string, table = 'report') => `INSERT INTO ${table} VALUES ('${id}', '${body}')`,
    stored: () => admin('SELECT body FROM (TABLE report UNION ALL TABLE note) t WHERE id = $1 ORDER BY 1', id),
    refusals: () => admin('SELECT reason FROM epoch_guard.refusals WHERE scope = $1', scope),
    fence: () => admin('SELECT epoch::float8 FROM epoch_guard.fences WHERE scope = $1', scope),
  };
}

export async function opened(t: TestContext, driver: string, url = server.url()): Promise<Db> {
  const db = await open(driver, url);
  t.after(db.close);
  return db;
}

/** Returns a grant that has ended, although the database does not know that yet. */
export function formerGrant(scope: string): Promise<Grant> {
  return client.withGrant(scope, (g) => g);
}

/** Returns an ended grant whose successor has raised the fence. */
export async function replacedGrant(scope: string, { root }: Pick<Db, 'root'>): Promise<Grant> {
  const old = await formerGrant(scope);
  await client.withGrant(scope, { barriers: [root] }, () => undefined);
  return old;
}

export async function waitsForLock(): Promise<boolean> {
  return (await admin('SELECT 1 FROM pg_locks WHERE NOT granted')).length > 0;
}

// Terminates the backends that are idle in a transaction, and waits until they are gone.
// `pg_terminate_backend` itself can wait only from PostgreSQL 14 on.
export const TERMINATE = `DO $$
  DECLARE idle int[] := ARRAY(SELECT pid FROM pg_stat_activity WHERE state LIKE 'idle in%');
  BEGIN
    PERFORM pg_terminate_backend(pid) FROM unnest(idle) pid;
    WHILE EXISTS (SELECT FROM pg_stat_activity WHERE pid = ANY (idle)) LOOP
      PERFORM pg_sleep(0.02), pg_stat_clear_snapshot();
    END LOOP;
  END $$`;
