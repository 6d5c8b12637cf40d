// Starts Valkey, and adapts BullMQ to the scenarios in `stories.ts`.

import { type Job, Queue } from 'bullmq';
import { nodes } from '../postgres/stage.js';
import { freeAddresses, until, untilListening } from '../support/cluster.js';
import { beforeServersStop, start } from './stage.js';
import { type Differences, type JobSystem, WorkerProcess } from './stories.js';

export const REDIS_URL = await startValkey();
export const connection = { url: REDIS_URL };

/** Starts a server, and returns its URL. All servers share one folder, so a new one loads the last `SAVE` of any. */
export async function startValkey(): Promise<string> {
  const [address = ''] = await freeAddresses(1);
  const { href, port } = new URL(`redis://${address}`);
  await start('valkey-server', ['--bind', '127.0.0.1', '--port', port, '--save', '', '--dir', nodes.folder]);
  await untilListening(address);
  return href;
}

export function openQueue(name: string, prefix = 'bull'): Queue {
  const queue = new Queue(name, { connection, prefix });
  beforeServersStop(() => queue.close());
  return queue;
}

/** Returns a worker's options for a sandboxed processor. */
export function sandbox(useWorkerThreads: boolean, env = process.env) {
  // BullMQ gives each inherited `--inspect…` flag a port, which breaks the test runner's `--inspect-publish-uid`.
  const options = { env, execArgv: [] };
  return { useWorkerThreads, workerThreadsOptions: options, workerForkOptions: options };
}

/** Waits for the job's result, or for the reason of its last failure. */
export async function outcomeOf(queue: Queue, job: Job): Promise<unknown> {
  await until(async () => ['completed', 'failed'].includes(await job.getState()));
  const ended = await queue.getJob(job.id ?? '');
  return (await job.isFailed()) ? ended?.failedReason : ended?.returnvalue;
}

export async function bullmq(REDELIVERY: 'stall' | 'time-out', each: Differences = {}): Promise<JobSystem> {
  const workers = await WorkerProcess.pair('bullmq', { REDIS_URL, REDELIVERY }, each);
  const submit = async (id: string) => {
    const queue = openQueue(id);
    const job = await queue.add('report', id, REDELIVERY === 'stall' ? {} : { attempts: 2 });
    // Tell worker A to time out. Only the time-out scenario needs this: in a stall, worker B finds by itself that
    // A's lock has expired.
    return { redeliver: () => Promise.resolve(workers.a.order('time out')), result: () => outcomeOf(queue, job) };
  };
  return { ...workers, secondCount: 2, submit };
}
