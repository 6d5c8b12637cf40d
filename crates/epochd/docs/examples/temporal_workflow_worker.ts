// The activities and the worker of temporal_workflow.ts. It needs TEMPORAL_ADDRESS and DATABASE_URL.

import { fileURLToPath } from 'node:url';
import { NativeConnection, Worker } from '@temporalio/worker';
import { currentGrant, epochdPlugin } from 'epochd/temporal';
import pg from 'pg';

const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL });
pool.on('error', (error) => console.error(error.message));

const activities = {
  async readReport(id: string): Promise<string> {
    const { rows } = await pool.query<{ body: string }>('SELECT body FROM report WHERE id = $1', [id]);
    return rows[0]?.body ?? '';
  },
  async writeReport(id: string, body: string): Promise<void> {
    await currentGrant().transaction(pool, (tx) => tx.query('UPDATE report SET body = $2 WHERE id = $1', [id, body]));
  },
};
export type Activities = typeof activities;

const worker = await Worker.create({
  connection: await NativeConnection.connect({ address: process.env.TEMPORAL_ADDRESS }),
  taskQueue: 'reports',
  workflowsPath: fileURLToPath(new URL('temporal_workflow.js', import.meta.url)),
  activities,
  plugins: [epochdPlugin({ barriers: [pool] })],
});
await worker.run();
