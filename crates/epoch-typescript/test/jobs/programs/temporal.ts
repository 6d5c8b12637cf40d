// A worker process that runs one activity at a time, from each task queue that the test names.

import { activityInfo } from '@temporalio/activity';
import { DefaultLogger, NativeConnection, Runtime, Worker } from '@temporalio/worker';
import { fenceActivities } from 'epochd/temporal';
import { setting } from '../../support/cluster.js';
import { job, order, report } from './job.js';

Runtime.install({ logger: new DefaultLogger('ERROR') });
const connection = await NativeConnection.connect({ address: setting('TEMPORAL_ADDRESS') });

for (;;) {
  report('idle');
  const worker = await Worker.create({
    connection,
    taskQueue: await order('serve'),
    activities: { writeReport: (id: string) => job(id, activityInfo().attempt) },
    interceptors: { activity: [fenceActivities] },
    maxConcurrentActivityTaskExecutions: 1,
  });
  await worker.runUntil(order('stop'));
}
