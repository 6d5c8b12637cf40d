// Writes under OpenTelemetry's instrumentation of pg. Each row stores its own statement as the server received it.

import assert from 'node:assert/strict';
import { createRequire } from 'node:module';
import { PgInstrumentation } from '@opentelemetry/instrumentation-pg';
import { TracerProvider } from '@opentelemetry/sdk-trace';
import { connect } from 'epochd';
import { setting } from '../support/cluster.js';
import { open } from './drivers.js';

// The provider has no exporter, so no span leaves the process.
new PgInstrumentation({ addSqlCommenterCommentToQueries: true }).setTracerProvider(new TracerProvider());
// Load pg with `require`, because that is what the instrumentation hooks.
createRequire(import.meta.url)('pg');

const id = String(process.argv[2]);
for (const driver of ['pg', 'kysely/pg', 'drizzle/pg']) {
  const db = await open(driver, setting('DATABASE_URL'));
  const write = (tx: unknown) => db.run(tx, `INSERT INTO report VALUES ('${id}', current_query())`);
  await connect().withGrant(`reports/${id}`, { wait: '1m', ttl: '2m', barriers: [db.root] }, async (g) => {
    await g.transaction(db.root, write);
    await assert.rejects(g.transaction(db.root, (tx) => db.run(tx, 'SELECT pg_terminate_backend(pg_backend_pid())')));
    await g.transaction(db.root, { isolationLevel: 'serializable' }, write);
    await db.begin((tx) => g.admit(tx).then(() => write(tx)));
  });
  await db.close();
}
