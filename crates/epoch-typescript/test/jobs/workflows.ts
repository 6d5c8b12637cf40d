// Runs Temporal workers in the test's own process, so that a test can hold an activity at any point.

import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { resolve } from 'node:path';
import type { TestContext } from 'node:test';
import { activityInfo, ApplicationFailure } from '@temporalio/activity';
import type { WorkflowHandle, WorkflowOptions } from '@temporalio/client';
import proto from '@temporalio/proto';
import { bundleWorkflowCode, DefaultLogger, NativeConnection, Runtime } from '@temporalio/worker';
import { Worker, type WorkerOptions } from '@temporalio/worker';
import { currentGrant, type Grant } from 'epochd';
import { epochdPlugin } from 'epochd/temporal';
import pg from 'pg';
import { client, nodes, server, subject } from '../postgres/stage.js';
import { until } from '../support/cluster.js';
import type { Plan } from './programs/workflows.js';
import { beforeServersStop } from './stage.js';
import { address, namespace, service, temporalClient } from './temporal.js';

type HistoryEvent = proto.temporal.api.history.v1.IHistoryEvent;

/** The messages that the workers have logged, from the level `WARN` on. */
export const logged: string[] = [];
export const logger = new DefaultLogger('WARN', ({ message, meta }) => {
  logged.push(`${message} ${String(meta?.error ?? '')} ${String(meta?.workflowId ?? '')}`);
  if (process.env.EPOCHD_TEST_LOG) console.error(message, meta);
});
Runtime.install({ logger });

export const workflowsPath = resolve('test/jobs/programs/workflows.js');
export const workflowBundle = await bundleWorkflowCode({ workflowsPath, logger, plugins: [epochdPlugin()] });
export const pool = new pg.Pool({ connectionString: server.url() }).on('error', () => undefined);
const connection = await NativeConnection.connect({ address });
beforeServersStop(() => Promise.all([connection.close(), pool.end()]));

export async function activityPollers(name: string): Promise<unknown[]> {
  const taskQueueType = proto.temporal.api.enums.v1.TaskQueueType.TASK_QUEUE_TYPE_ACTIVITY;
  return (await service.describeTaskQueue({ namespace, taskQueue: { name }, taskQueueType })).pollers;
}

export const stateOf = (scope: string) => nodes.get(`/v1/scope?scope=${scope}`);

/** A point at which an activity hangs until the test lets it go on. */
export class Hang<T = void> {
  #arrivals: T[] = [];
  #isOver = false;

  constructor(t: TestContext) {
    // A worker's shutdown waits for its activities.
    t.after(() => this.end());
  }

  async wait(value: T): Promise<void> {
    this.#arrivals.push(value);
    await until(() => this.#isOver);
  }

  /** Waits for an activity to hang here, and returns the value that it gave. */
  async reached(): Promise<T> {
    await until(() => this.#arrivals.length > 0);
    return this.#arrivals.shift() as T;
  }

  end(): void {
    this.#isOver = true;
  }
}

/** Returns the calling step's grant, and two ways for Temporal to move on without telling the attempt. */
export function running() {
  const { taskToken } = activityInfo();
  return {
    g: currentGrant(),
    retry: () => temporalClient.activity.fail(taskToken, ApplicationFailure.retryable('the attempt hangs')),
    giveUp: () => temporalClient.activity.fail(taskToken, ApplicationFailure.nonRetryable('the attempt hangs')),
  };
}
export type Running = ReturnType<typeof running>;

/** Returns the name of the error with which `work` fails, or "done". */
export function outcomeOf(work: Promise<unknown>): Promise<string> {
  return work.then(
    () => 'done',
    (error: unknown) => (error as Error).name,
  );
}

/** Returns the type and the message of the failure with which a workflow ends. */
export async function failureOf(run: WorkflowHandle): Promise<string> {
  type Failure = Error & { type?: string };
  let error = await run.result().then(
    () => assert.fail('the workflow has succeeded'),
    (failure: unknown) => failure as Failure,
  );
  while (error.type === undefined && error.cause) error = error.cause as Failure;
  return `${error.type ?? error.name}: ${error.message}`;
}

export async function scheduledBy(run: WorkflowHandle): Promise<unknown[]> {
  const { events } = await run.fetchHistory();
  return (events ?? []).flatMap((event) => event.activityTaskScheduledEventAttributes?.activityType?.name ?? []);
}

/** Waits until the run's pending `epochd.renew` has renewed, and returns its description. */
export function renewalOf(run: WorkflowHandle) {
  return until(async () => {
    const pending = (await run.describe()).raw.pendingActivities ?? [];
    return pending.find(({ lastFailure }) => lastFailure?.applicationFailureInfo?.type === 'EpochdRenewed');
  });
}

/** Resets a run to the workflow task that followed its first `count` finished activities. */
export async function reset(run: WorkflowHandle, count: number): Promise<WorkflowHandle> {
  let finished = 0;
  const point = (await run.fetchHistory()).events?.find((event) => {
    if (event.activityTaskCompletedEventAttributes) finished++;
    return finished >= count && event.workflowTaskCompletedEventAttributes;
  });
  return resetTo(run, point);
}

/** Causes a workflow task while an activity is pending, and returns the event of its completion. */
export async function addTask(run: WorkflowHandle): Promise<HistoryEvent> {
  await run.signal('unknown');
  return until(async () => {
    const events = (await run.fetchHistory()).events ?? [];
    const signalled = events.findIndex((event) => event.workflowExecutionSignaledEventAttributes);
    return events.slice(signalled).find((event) => event.workflowTaskCompletedEventAttributes);
  });
}

export async function resetTo({ workflowId }: WorkflowHandle, point?: HistoryEvent): Promise<WorkflowHandle> {
  const request = { namespace, workflowExecution: { workflowId }, reason: 'a test', requestId: randomUUID() };
  const { runId } = await service.resetWorkflowExecution({ ...request, workflowTaskFinishEventId: point?.eventId });
  return temporalClient.workflow.getHandle(workflowId, runId);
}

/** A row with its scope, and a task queue of the same name. */
export function story(t: TestContext) {
  const row = subject();
  const start = (type: string, args: unknown[], options: Partial<WorkflowOptions> = {}) =>
    temporalClient.workflow.start(type, { workflowId: row.id, taskQueue: row.id, args, ...options });
  return {
    ...row,
    start,
    /** Starts a workflow that runs `steps` in one block. */
    run: (steps: Plan['steps'], plan: Partial<Plan> = {}, options: Partial<WorkflowOptions> = {}) =>
      start('block', [{ scope: row.scope, steps, ...plan }], options),
    write: (body: string, g: Grant = currentGrant()) => g.transaction(pool, (tx) => tx.query(row.insert(body))),
    serve: async (activities: object, options: Partial<WorkerOptions> = {}) => {
      const plugins = [epochdPlugin({ client, barriers: [pool] })];
      const settings = { connection, taskQueue: row.id, workflowBundle, plugins, maxHeartbeatThrottleInterval: '50ms' };
      const worker = await Worker.create({ ...settings, activities, ...options } as WorkerOptions);
      const stopped = worker.run();
      const stop = () => {
        if (worker.getState() === 'RUNNING') worker.shutdown();
        return stopped;
      };
      t.after(stop);
      return { stop, worker };
    },
  };
}
