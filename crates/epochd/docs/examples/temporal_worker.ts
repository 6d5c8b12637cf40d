// A Temporal worker whose retry replaces a stuck attempt. It needs TEMPORAL_ADDRESS and DATABASE_URL.

import { NativeConnection, Worker } from '@temporalio/worker';
import { connect } from 'epochd';
import { epochdPlugin } from 'epochd/temporal';
import pg from 'pg';

const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL });
pool.on('error', (error) => console.error(error.message));
const connection = await NativeConnection.connect({ address: process.env.TEMPORAL_ADDRESS });
const client = connect();

async function writeReport(id: string) {
  await client.withGrant(`reports/${id}`, { barriers: [pool] }, async (g) => {
    const body = 'the report'; // the slow work goes here
    await g.transaction(pool, { intent: g.taskIntent() }, async (tx, { replayed }) => {
      if (!replayed) await tx.query('INSERT INTO report VALUES ($1, $2)', [id, body]);
    });
  });
}

const worker = await Worker.create({
  connection,
  taskQueue: 'reports',
  activities: { writeReport },
  plugins: [epochdPlugin({ client })],
});
await worker.run();
