// Mirrors `wait_worker.py`.

import { once } from 'node:events';
import { setTimeout } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';
import { activityInfo, ApplicationFailure } from '@temporalio/activity';
import { DefaultLogger, NativeConnection, Runtime, Worker } from '@temporalio/worker';
import { connect, currentGrant, type Grant } from 'epochd';
import { epochdPlugin } from 'epochd/temporal';
import type { Plan } from './wait-workflows.js';

const [taskQueue = '', kind] = process.argv.slice(2);
const client = connect({ holder: 'workers', barriers: [] });

async function work(plan: Plan): Promise<void> {
  if (plan.wait === 'back-off' && activityInfo().attempt === 1) {
    throw ApplicationFailure.create({ message: 'the first attempt fails', category: 'BENIGN' });
  }
  const endMs = performance.now() + plan.work_ms;
  const use = async (g: Grant) => {
    while (performance.now() < endMs) {
      await setTimeout(100);
      g.check();
    }
  };
  await (plan.ttl_ms > 0 ? use(currentGrant()) : client.withGrant(plan.scope, { ttl: '1h' }, use));
}

Runtime.install({ logger: new DefaultLogger('WARN') });
const connection = await NativeConnection.connect({ address: process.env.TEMPORAL_ADDRESS });
const workflowsPath = fileURLToPath(new URL('wait-workflows.js', import.meta.url));
const worker = await Worker.create({
  connection,
  taskQueue,
  ...(kind === 'workflows' ? { workflowsPath, debugMode: true } : { activities: { work } }),
  maxConcurrentActivityTaskExecutions: 1,
  shutdownGraceTime: '1h',
  plugins: [epochdPlugin({ client })],
});
console.log('ready');
await once(process.stdin, 'data');
process.stdin.destroy();
await worker.run();
await connection.close();
