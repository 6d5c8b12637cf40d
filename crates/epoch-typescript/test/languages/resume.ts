// Resumes the grant in the file HANDLE_FILE, and adds a note with the grant's epoch.

import { readFileSync } from 'node:fs';
import { connect } from 'epochd';
import pg from 'pg';

const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL });
const handle = readFileSync(process.env.HANDLE_FILE ?? '', 'utf8');
await connect().withResumed(handle, { step: 1, barriers: [pool] }, (g) =>
  g.transaction(pool, (tx) => tx.query('INSERT INTO note VALUES ($1, $2)', [g.scope, `typescript ${g.epoch}`])),
);
await pool.end();
