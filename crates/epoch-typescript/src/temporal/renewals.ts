// Renews the grants of open blocks, on a second worker beside the user's.
//
// A block has one pending activity, whose every attempt sends one keepalive and then fails on purpose. Retries add no
// events to a history, and a closed run gets none. The activity has a task queue of its own, so that neither busy slots
// nor a backlog of the user's activities can delay it.

import { randomUUID } from 'node:crypto';
import { activityInfo, ApplicationFailure } from '@temporalio/activity';
import type { Client } from '../client.js';
import { isGone, RENEW_HANDLE } from '../step.js';
import { RENEW, type Renewal, renewalQueue, RENEWED } from '../workflow/wire.js';

const RENEWALS_PER_TTL = 4;
/** As many polls as the SDK's default, and more when many blocks are open. */
const POLLS = { type: 'autoscaling', minimum: 5, initial: 5, maximum: 20 };

/** The public members of @temporalio/worker's `Worker` that this file uses. */
export interface TemporalWorker {
  readonly options: {
    taskQueue: string;
    namespace: string;
    identity: string;
    dataConverter?: unknown;
    connection?: unknown;
    activities: ReadonlyMap<string, unknown>;
    enableNonLocalActivities: boolean;
  };
  connection: unknown;
  run(): Promise<void>;
  shutdown(): void;
  getState(): string;
}

interface WorkerClass {
  new (): TemporalWorker;
  create(options: object): Promise<TemporalWorker>;
}

/** Serves the renewals of the blocks on `worker`'s task queue until `run` ends. A fatal error stops `worker`. */
export async function runWithRenewals(worker: TemporalWorker, client: Client, run: () => Promise<void>): Promise<void> {
  // The SDK refuses a second run, which must not stop the first.
  if (worker.getState() !== 'INITIALIZED') return run();
  const running = run();
  const ended = Promise.allSettled([running]);
  try {
    await serveUntil(worker, client, ended);
  } finally {
    // Without renewals, this worker's blocks would lose their grants in silence.
    if (worker.getState() === 'RUNNING') worker.shutdown();
    await running;
  }
}

async function serveUntil(worker: TemporalWorker, client: Client, ended: Promise<unknown>): Promise<void> {
  class RenewalWorker extends (worker.constructor as WorkerClass) {
    /** At a signal, the SDK shuts each worker down. Renewals must go on while the user's activities finish. */
    override shutdown(): void {
      void ended.then(() => this.stop());
    }

    stop(): void {
      if (this.getState() === 'RUNNING') super.shutdown();
    }
  }
  const { taskQueue, namespace, identity, dataConverter } = worker.options;
  const first = worker.connection;
  // The SDK closes a connection that it has made for one worker, so the second then gets its own.
  const connection = worker.options.connection && first;
  const second = await RenewalWorker.create({
    taskQueue: renewalQueue(taskQueue),
    namespace,
    identity,
    dataConverter,
    activities: { [RENEW]: (renewal: Renewal) => renew(client, renewal) },
    // The SDK refuses two workers with the same connection, queue and deployment version. But the user may run two
    // versions side by side.
    workerDeploymentOptions: {
      version: { deploymentName: 'epochd', buildId: randomUUID() },
      useWorkerVersioning: false,
    },
    activityTaskPollerBehavior: POLLS,
    // With the connection in its options, the worker would inherit that connection's plugins.
    plugins: [{ name: 'epochd', configureWorker: (options: object) => ({ ...options, connection }) }],
  });
  if (worker.connection !== first) second.connection = worker.connection;
  const stopFollowing = followConnection(worker, second);
  const serving = second.run();
  second.shutdown();
  await serving.finally(stopFollowing);
}

/** Resolves only if the grant has ended. */
async function renew(client: Client, { handle, ttl_ms: ttlMs }: Renewal): Promise<void> {
  try {
    if (!(await client[RENEW_HANDLE](handle, activityInfo().startToCloseTimeoutMs / 2))) return;
  } catch (error) {
    if (isGone(error)) return;
    throw error;
  }
  throw ApplicationFailure.create({
    message: 'the grant is renewed; this failure only schedules the next renewal',
    type: RENEWED,
    category: 'BENIGN',
    nextRetryDelay: Math.floor(ttlMs / RENEWALS_PER_TTL),
  });
}

/**
 * Gives `second` each connection that the user gives `worker`, and returns a function that stops this. It must happen
 * in the setter, because the user may close the old connection at once, which fails while a worker has it.
 */
function followConnection(worker: TemporalWorker, second: TemporalWorker): () => void {
  const prototype = Object.getPrototypeOf(worker) as object;
  Object.defineProperty(worker, 'connection', {
    configurable: true,
    get: (): unknown => Reflect.get(prototype, 'connection', worker),
    set(connection: unknown) {
      Reflect.set(prototype, 'connection', connection, worker);
      second.connection = connection;
    },
  });
  return () => Reflect.deleteProperty(worker, 'connection');
}
