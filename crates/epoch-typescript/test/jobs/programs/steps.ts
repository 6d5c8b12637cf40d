// A worker process for tests that pause it or shift its clock. It sends the test its log's warnings and its progress.

import { activityInfo } from '@temporalio/activity';
import { DefaultLogger, NativeConnection, Runtime, Worker } from '@temporalio/worker';
import { currentGrant, epochdPlugin } from 'epochd/temporal';
import pg from 'pg';
import { setting } from '../../support/cluster.js';

const report = (text: string) => new Promise((sent) => process.send?.(text, sent));
process.on('disconnect', () => process.exit());
Runtime.install({ logger: new DefaultLogger('WARN', ({ message }) => void report(message)) });
const pool = new pg.Pool({ connectionString: setting('DATABASE_URL') }).on('error', () => undefined);

const activities = {
  announce: () => report('runs'),
  async writeInTwoAttempts(insert: string) {
    await currentGrant().transaction(pool, (tx) => tx.query(insert));
    if (activityInfo().attempt === 1) throw new Error('the first attempt fails');
  },
  pauseInTransaction: (insert: string) =>
    currentGrant().transaction(pool, async (tx) => {
      await tx.query(insert);
      await report('pauses');
      process.kill(process.pid, 'SIGSTOP');
    }),
};
const worker = await Worker.create({
  connection: await NativeConnection.connect({ address: setting('TEMPORAL_ADDRESS') }),
  taskQueue: setting('TASK_QUEUE'),
  activities,
  plugins: [epochdPlugin({ barriers: [pool] })],
  // A second poll would take the retry into the paused process.
  maxConcurrentActivityTaskExecutions: 1,
});
await worker.run();
