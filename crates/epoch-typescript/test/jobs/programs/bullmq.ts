// A worker process that takes one delivery from each queue that the test names.

import { Worker } from 'bullmq';
import { fenceJobs } from 'epochd/bullmq';
import { setting } from '../../support/cluster.js';
import { job, name, order, report } from './job.js';

// The two workers reach Valkey under different host names, which must not affect the task's name.
const connection = { url: setting('REDIS_URL').replace('127.0.0.1', name === 'a' ? '$&' : 'localhost'), family: 4 };
const fencing = { uniqueIds: process.env.UNIQUE_IDS === 'true' };
const stalls = name === 'a' && process.env.REDELIVERY === 'stall';
const options = { connection, stalledInterval: 100, ...(stalls && { lockDuration: 100, skipLockRenewal: true }) };

for (;;) {
  report('idle');
  const worker: Worker<string, string> = new Worker<string, string>(
    await order('serve'),
    fenceJobs(async ({ data, attemptsStarted }) => {
      await worker.pause(true);
      const timeout = stalls || name === 'b' ? [] : [order('time out').then(() => Promise.reject(new Error('late')))];
      return Promise.race([job(data, attemptsStarted), ...timeout]);
    }, fencing),
    options,
  );
  // BullMQ reports here that a stalled delivery has lost its lock.
  worker.on('error', () => undefined);
  await order('stop');
  await worker.close();
}
