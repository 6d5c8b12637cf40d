// Scenarios in which a job goes to worker A, and then to worker B while A is alive. Every job system runs them all.

import assert from 'node:assert/strict';
import type { ChildProcess } from 'node:child_process';
import type { TestContext } from 'node:test';
import { nodes, subject } from '../postgres/stage.js';
import { until } from '../support/cluster.js';
import { mails, start } from './stage.js';

/** What sets one worker of a pair apart: the folder of another release of the package, or further variables. */
export type Differences = Partial<Record<'a' | 'b', { folder?: string; variables?: object }>>;

export class WorkerProcess {
  readonly #reports: [string, string][] = [];

  private constructor(private readonly child: ChildProcess) {
    child.on('message', (report: [string, string]) => this.#reports.push(report));
  }

  static async pair(program: string, variables: object, each: Differences = {}): Promise<Pick<JobSystem, 'a' | 'b'>> {
    const named = async (WORKER_NAME: 'a' | 'b') => {
      const { folder = '.', variables: own } = each[WORKER_NAME] ?? {};
      const args = [`${folder}/test/jobs/programs/${program}.js`];
      const worker = new WorkerProcess(await start(process.execPath, args, { ...variables, ...own, WORKER_NAME }));
      await worker.reported('idle');
      return worker;
    };
    const [a, b] = await Promise.all([named('a'), named('b')]);
    return { a, b };
  }

  order(kind: string, value = ''): this {
    this.child.send([kind, value]);
    return this;
  }

  async reported(expected: string): Promise<string> {
    const [kind, value] = await until(() => this.#reports.shift());
    assert.equal(kind, expected, `the worker reports "${kind} ${value}", not "${expected}"`);
    return value;
  }
}

export interface JobSystem {
  a: WorkerProcess;
  b: WorkerProcess;
  /** The attempt number that the job system itself gives to B's delivery. */
  secondCount: number;
  /** Adds a job to a new queue, which is named `id`. */
  submit(id: string): Promise<{ redeliver(): Promise<unknown>; result(): Promise<unknown> }>;
}

type Fault = () => Promise<void>;
type Row = ReturnType<typeof subject>;

/** Worker A hangs in its block, and keeps renewing its lease. A then writes and returns while B is still running. */
export async function stuckAttempt(t: TestContext, system: JobSystem, fault?: Fault): Promise<void> {
  const { a, b } = system;
  const row = subject();
  const job = await system.submit(row.id);
  await a.order('serve', row.id).reported('delivered');
  await a.order('ask').reported('holds');
  await job.redeliver();
  assert.equal(await b.order('serve', row.id).reported('delivered'), String(system.secondCount));
  assert.equal((await until(() => nodes.get(`/v1/scope?scope=${row.scope}`))).held, true);
  await fault?.();
  t.diagnostic(`from asking to holding: ${await b.order('ask').reported('holds')}`);

  assert.equal(await a.order('write').reported('wrote'), 'AttemptReplaced Superseded');
  assert.deepEqual(await row.refusals(), ['EPOCH_SUPERSEDED']);
  await ends(a, 'AttemptReplaced');
  assert.equal(await b.order('write').reported('wrote'), 'done done');
  await ends(b, 'done');
  await onlyBHasWritten(row, await job.result());
}

/** Worker A hangs before it requests the scope, until B has finished the job. */
export async function lowerAttemptLast(t: TestContext, system: JobSystem, fault?: Fault): Promise<void> {
  const { a, b } = system;
  const row = subject();
  const job = await system.submit(row.id);
  await a.order('serve', row.id).reported('delivered');
  await job.redeliver();
  assert.equal(await b.order('serve', row.id).reported('delivered'), String(system.secondCount));
  t.diagnostic(`from asking to holding: ${await b.order('ask').reported('holds')}`);
  assert.equal(await b.order('write').reported('wrote'), 'done done');
  await ends(b, 'done');

  await fault?.();
  await ends(a.order('ask'), 'AttemptReplaced');
  await onlyBHasWritten(row, await job.result());
}

/** Returns a fault that kills the leader. The node is restarted after the test. */
export function leaderKill(t: TestContext, { awaitsElection = false } = {}): Fault {
  const serves = (node: number) => until(() => nodes.get('/v1/scope?scope=a', node));
  return async () => {
    const leader = await until(async () => (await nodes.get('/v1/cluster')).leader as number);
    await nodes.kill(leader);
    t.after(() => {
      nodes.serve(leader);
      return serves(leader);
    });
    if (awaitsElection) await serves((leader % 3) + 1);
  };
}

/** Checks a worker's outcome, and stops the worker. By then it has sent any report to the job system. */
async function ends(worker: WorkerProcess, outcome: string): Promise<void> {
  assert.equal(await worker.reported('ended'), outcome);
  await worker.order('stop').reported('idle');
}

async function onlyBHasWritten(row: Row, result: unknown): Promise<void> {
  const sent = mails.filter(({ path }) => path === `/${row.id}`).map(({ body }) => body);
  assert.deepEqual({ result, rows: await row.stored(), sent }, { result: 'b', rows: ['b'], sent: ['b'] });
}
