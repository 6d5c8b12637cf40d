// A BullMQ worker whose retry replaces a stuck attempt. It needs REDIS_URL and DATABASE_URL.
// Each argument adds a job for the report with that id.

import { randomUUID } from 'node:crypto';
import { type Job, Queue, Worker } from 'bullmq';
import { connect } from 'epochd';
import { fenceJobs } from 'epochd/bullmq';
import pg from 'pg';

const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL });
pool.on('error', (error) => console.error(error.message));
const connection = { url: process.env.REDIS_URL };
const client = connect();

async function writeReport({ data: { id } }: Job<{ id: string }>) {
  // Without `wait`, a second job for this report would fail at once.
  await client.withGrant(`reports/${id}`, { wait: '1m', barriers: [pool] }, async (g) => {
    const body = 'the report'; // the slow work goes here
    await g.transaction(pool, { intent: g.taskIntent() }, async (tx, { replayed }) => {
      if (!replayed) await tx.query('INSERT INTO report VALUES ($1, $2)', [id, body]);
    });
  });
}

const worker = new Worker('reports', fenceJobs(writeReport), { connection });
worker.on('error', console.error);

// By default, BullMQ tries a job only once. These retries outlast an outage of half an hour.
const defaultJobOptions = { attempts: 12, backoff: { type: 'exponential', delay: 1000 } };
const queue = new Queue('reports', { connection, defaultJobOptions });
const addReport = (id: string) => queue.add('report', { id }, { jobId: randomUUID() });

for (const id of process.argv.slice(2)) await addReport(id);
