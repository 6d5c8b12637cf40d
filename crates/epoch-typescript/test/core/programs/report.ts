import { connect } from 'epochd';
import pg from 'pg';

const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL });
await using g = await connect({ barriers: [pool] }).grant('reports/weekly', { wait: '30s' });
const body = `written at epoch ${g.epoch}`; // the slow work goes here
const upsert = "INSERT INTO report VALUES ('weekly', $1) ON CONFLICT (id) DO UPDATE SET body = $1";
await g.transaction(pool, (tx) => tx.query(upsert, [body])); // throws GrantLost if replaced
await pool.end();
console.log(body);
