// Runs jobs that share one p-queue. Before version 10, it starts each task in the async context of the previous task.

import type { Grant } from 'epochd';
import PQueue from 'p-queue9';
import { until } from '../support/cluster.js';
import { client, cluster, newJob } from './stage.js';

/** Runs four jobs, and replaces the third while it is queued. Returns how each job's block ended. */
export async function runQueued(barrier: object, taskOf: (g: Grant, name: string) => () => Promise<unknown>) {
  const queue = new PQueue({ concurrency: 1 });
  const endings: Promise<string>[] = [];
  let isOpen = false;
  for (const name of ['a', 'b', 'replaced', 'c']) {
    const job = newJob();
    const block = client.withGrant(job, { proof: true }, (g) => {
      const task = taskOf(g, name);
      return queue.add(() => until(() => isOpen).then(task));
    });
    endings.push(block.then(() => 'ok').catch((error: unknown) => (error as Error).name));
    await until(() => queue.size + queue.pending === endings.length);
    if (name !== 'replaced') continue;
    await cluster.expire(job, { unaware: true });
    await client.withGrant(job, { barriers: [barrier] }, () => undefined);
  }
  isOpen = true;
  return Promise.all(endings);
}
