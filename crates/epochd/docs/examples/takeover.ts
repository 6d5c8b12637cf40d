// Worker B takes over from worker A, whose late write is refused. Run: scripts/example typescript

import { connect, GrantLost } from 'epochd';
import { startCluster } from 'epochd/testing';
import pg from 'pg';

const url = process.env.DATABASE_URL;
if (!url) throw new Error('set DATABASE_URL to an empty PostgreSQL database');
const pool = new pg.Pool({ connectionString: url });
const client = connect({ barriers: [pool] }); // each grant first shuts out earlier holders there

async function writeReport(worker: string, research: () => Promise<string>) {
  try {
    await client.withGrant('reports/note', { wait: '30s' }, async (g) => {
      console.log(`${worker} holds ${g.scope}`);
      const body = await research();
      const upsert = "INSERT INTO report VALUES ('note', $1) ON CONFLICT (id) DO UPDATE SET body = $1";
      await g.transaction(pool, (tx) => tx.query(upsert, [body]));
    });
  } catch (error) {
    if (!(error instanceof GrantLost)) throw error;
    console.log(worker, 'is refused:', error.reason);
  }
}

await using cluster = await startCluster(); // a private cluster, which the client now uses
await cluster.installGuard(url);
await pool.query('CREATE TABLE report (id text PRIMARY KEY, body text)');
await pool.query("SELECT epoch_guard.protect('report', 'reports/{id}')");

await writeReport('A', async () => {
  // A's research takes so long that its session expires, and B does the job.
  await cluster.expire('reports/note', { unaware: true });
  await writeReport('B', () => Promise.resolve('by B'));
  return 'by A';
});
const { rows } = await pool.query<{ body: string }>('SELECT body FROM report');
console.log('the report is', rows[0]?.body);
await pool.end();
