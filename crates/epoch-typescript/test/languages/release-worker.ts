// Mirrors `release_worker.py`. It may use only what the last release exports.

import { Worker } from '@temporalio/worker';
import { connect } from 'epochd';
import { fenceActivities } from 'epochd/temporal';
import { connection, isNew, linked, pool } from './link.js';

const [taskQueue = '', name] = process.argv.slice(2);
const client = connect();

function job(id: string) {
  return client.withGrant(`jobs/${id}`, { ttl: '1h', barriers: [pool] }, (g) =>
    linked(g, async (reach) => {
      await reach('write');
      await g.transaction(pool, { intent: g.taskIntent() }, async (tx, { replayed }) => {
        if (!replayed) await tx.query('INSERT INTO job VALUES ($1, $2)', [id, name]);
      });
      await reach('committed');
      return name;
    }),
  );
}

const worker = await Worker.create({
  connection,
  taskQueue,
  activities: { job },
  interceptors: { activity: [fenceActivities] },
  maxConcurrentActivityTaskExecutions: 1,
});
console.log(`ready ${String(isNew)}`);
await worker.run();
