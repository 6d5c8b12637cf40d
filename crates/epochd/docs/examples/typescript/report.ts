// Writes one report under a grant. Run it twice: the second run is a replay.
import pg from 'pg';
import { Cluster } from './cluster.js';
import { Grant } from './grant.js';
import { fenced } from './guard.js';

const cluster = new Cluster(process.env.EPOCHCTL_ENDPOINTS ?? '127.0.0.1:7600');
const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL });
const grant = await Grant.acquire(cluster, 'reports/weekly', { holder: 'agent-a', waitMs: 30_000 });
try {
  const body = 'all is well';
  const { replayed } = await fenced(pool, grant, { intent: 'week-52', payload: body }, (db) =>
    db.query("INSERT INTO report VALUES ('weekly', $1) ON CONFLICT (id) DO UPDATE SET body = $1", [body]));
  console.log(replayed ? 'already written' : `written at epoch ${grant.epoch}`);
} finally {
  await Promise.all([grant.release(), pool.end()]);
}
