// A BullMQ worker whose retry replaces a stuck attempt. It needs REDIS_URL and DATABASE_URL.

import { type Job, Worker } from 'bullmq';
import { connect } from 'epochd';
import { fenceJobs } from 'epochd/bullmq';
import pg from 'pg';

const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL });
pool.on('error', (error) => console.error(error.message));
const connection = { url: process.env.REDIS_URL };
const client = connect();

async function writeReport({ data: { id } }: Job<{ id: string }>) {
  await client.withGrant(`reports/${id}`, { barriers: [pool] }, async (g) => {
    const body = 'the report'; // the slow work goes here
    await g.transaction(pool, { intent: g.taskIntent() }, async (tx, { replayed }) => {
      if (!replayed) await tx.query('INSERT INTO report VALUES ($1, $2)', [id, body]);
    });
  });
}

const worker = new Worker('reports', fenceJobs(writeReport), { connection });
worker.on('error', console.error);
