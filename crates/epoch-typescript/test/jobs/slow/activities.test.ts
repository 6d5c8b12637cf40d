// Tests activities that Temporal has given up, and the numbers of attempts.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { setTimeout } from 'node:timers/promises';
import { activityInfo, cancellationSignal, heartbeat } from '@temporalio/activity';
import type { WorkflowHandle } from '@temporalio/client';
import { currentAttempt, type Grant } from 'epochd';
import { client, subject } from '../../postgres/stage.js';
import { until } from '../../support/cluster.js';
import { buildEarlierRelease } from '../../support/release.js';
import { start as startProcess } from '../stage.js';
import { lowerAttemptLast, stuckAttempt } from '../stories.js';
import { address, HOUR_S, namespace, seconds, service, temporal } from '../temporal.js';
import { activityPollers, addTask, failureOf, Hang, logged, outcomeOf, pool, resetTo, stateOf, story } from '../workflows.js';

const ONCE = { maximumAttempts: 1 };
const isHeld = async (scope: string) => (await stateOf(scope)).held;
const pendingOf = async (run: WorkflowHandle) => (await run.describe()).raw.pendingActivities?.[0];
const targetOf = ({ workflowId }: WorkflowHandle) => ({ namespace, execution: { workflowId }, id: '1' });
const raiseTimeout = (run: WorkflowHandle) =>
  service.updateActivityOptions({
    ...targetOf(run),
    activityOptions: { startToCloseTimeout: seconds(HOUR_S) },
    updateMask: { paths: ['start_to_close_timeout'] },
  });

/** Starts `programs/steps.ts`, and waits until it polls. */
async function workerProcess(taskQueue: string, more: object = {}) {
  const variables = { ...more, TEMPORAL_ADDRESS: address, TASK_QUEUE: taskQueue };
  const child = await startProcess(process.execPath, ['test/jobs/programs/steps.js'], variables);
  const reports: string[] = [];
  child.on('message', (report: string) => reports.push(report));
  await until(async () => (await activityPollers(taskQueue)).length > 0);
  return { child, reports };
}

for (const limit of ['startToCloseTimeout', 'scheduleToCloseTimeout']) {
  test(`at its ${limit}, a hanging activity loses its scope and its transaction, and gets no new grant`, async (t) => {
    const hang = new Hang<Grant>(t);
    const { id, scope, serve, start, insert, write, stored } = story(t);
    const outcomes: string[] = [];
    await serve({
      async stuck() {
        const block = client.withGrant(scope, async (g) => {
          const work = async (tx: { query(sql: string): Promise<unknown> }) => {
            await tx.query(insert('overdue'));
            await hang.wait(g);
          };
          outcomes.push(await outcomeOf(g.transaction(pool, work)));
          await hang.wait(g);
        });
        outcomes.push(await outcomeOf(block), await outcomeOf(client.withGrant(scope, (g) => write('late', g))));
      },
    });
    const run = await start('outside', [{ steps: ['stuck'], activity: { [limit]: '2s', retry: ONCE } }]);
    const g = await hang.reached();
    await client.withGrant(scope, { wait: '1m' }, (next) => write('next', next));
    assert.throws(() => g.check(), { name: 'GrantLost', message: /given up, because its time-out has passed/ });
    await failureOf(run);
    hang.end();
    await until(() => logged.some((line) => line.includes('not reported') && line.includes(id)));
    assert.deepEqual([outcomes, await stored()], [['GrantLost', 'GrantLost', 'GrantLost'], ['next']]);
  });
}

test('a reset of the workflow restarts the scheduleToCloseTimeout', async (t) => {
  const hang = new Hang(t);
  const { scope, serve, start, write, stored } = story(t);
  let calls = 0;
  await serve({ step: () => (calls++ === 0 ? hang.wait() : client.withGrant(scope, (g) => write('in time', g))) });
  const run = await start('outside', [{ steps: ['step'], activity: { scheduleToCloseTimeout: '5s' } }]);
  await hang.reached();
  const duringStep = await addTask(run);
  await failureOf(run);
  await (await resetTo(run, duringStep)).result();
  assert.deepEqual(await stored(), ['in time']);
});

test('a retry after a reset keeps its grant until the restarted scheduleToCloseTimeout', async (t) => {
  const [old, retry] = [new Hang(t), new Hang<Grant>(t)];
  const { scope, serve, start, write } = story(t);
  let calls = 0;
  await serve({
    async step() {
      if (calls++ === 0) return old.wait();
      if (activityInfo().attempt === 1) throw new Error('the first attempt after the reset fails');
      await client.withGrant(scope, (g) => retry.wait(g));
    },
  });
  const run = await start('outside', [{ steps: ['step'], activity: { scheduleToCloseTimeout: '20s' } }]);
  await old.reached();
  const duringStep = await addTask(run);
  await setTimeout(10_000);
  await resetTo(run, duringStep);
  const g = await retry.reached();
  await setTimeout(12_000);
  await write('in time', g);
  await until(async () => !(await isHeld(scope)));
});

test('an overdue activity leaves the queue, and with a lock delay only stops renewing', async (t) => {
  const hang = new Hang(t);
  const { scope, serve, start } = story(t);
  const other = subject().scope;
  await using holder = await client.grant(other);
  let waited = '';
  await serve({
    stuck: () =>
      client.withGrant(scope, { ttl: '1s', lockDelay: '1h' }, async () => {
        waited = await client.grant(other, { wait: '1h' }).then(String, String);
        await hang.wait();
      }),
  });
  await start('outside', [{ steps: ['stuck'], activity: { startToCloseTimeout: '2s', retry: ONCE } }]);
  await hang.reached();
  assert.match(waited, /^GrantLost: .*given up/);
  assert.equal((await stateOf(other)).waiting, 0);
  await until(async () => (await stateOf(scope)).delayed);
});

test('the deadline holds right after a blocked event loop', async (t) => {
  const { scope, serve, start } = story(t);
  const seen: boolean[] = [];
  await serve({
    blocks: () =>
      client.withGrant(scope, (g) => {
        Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, activityInfo().startToCloseTimeoutMs);
        seen.push(g.lost);
      }),
  });
  const activity = { startToCloseTimeout: '2s', retry: ONCE };
  await failureOf(await start('outside', [{ steps: ['blocks'], activity }]));
  await until(() => seen.length > 0);
  assert.deepEqual(seen, [true]);
});

test('a cancelled activity loses its grant, gets no new one, and ends as cancelled', async (t) => {
  const hang = new Hang(t);
  const { scope, serve, start } = story(t);
  let again = '';
  await serve({
    async beats() {
      const block = client.withGrant(scope, async (g) => {
        await until(() => (heartbeat(), g.lost));
        await hang.wait();
      });
      await block.finally(async () => (again = await outcomeOf(client.grant(scope))));
    },
  });
  const activity = { cancellationType: 'WAIT_CANCELLATION_COMPLETED', heartbeatTimeout: '1m' };
  const run = await start('outside', [{ steps: ['beats'], activity }]);
  await until(() => isHeld(scope));
  await run.cancel();
  await hang.reached();
  await until(async () => !(await isHeld(scope)));
  hang.end();
  await failureOf(run);
  assert.deepEqual([(await run.describe()).status.name, again], ['CANCELLED', 'GrantLost']);
  assert.ok((await run.fetchHistory()).events?.some((event) => event.activityTaskCanceledEventAttributes));
});

test("an activity keeps its grant through its worker's shutdown", async (t) => {
  const { scope, serve, start, write, stored } = story(t);
  const worker = await serve({
    finishes: () =>
      client.withGrant(scope, async (g) => {
        await until(() => cancellationSignal().aborted);
        await write('finished', g);
      }),
  });
  await start('outside', [{ steps: ['finishes'] }]);
  await until(() => isHeld(scope));
  await worker.stop();
  assert.deepEqual(await stored(), ['finished']);
});

test("a task that has timed out in a paused worker's socket is not run", async (t) => {
  const [{ serve, start }, { id: taskQueue }] = [story(t), subject()];
  const [{ child, reports }] = await Promise.all([workerProcess(taskQueue), serve({})]);
  child.kill('SIGSTOP');
  const activity = { taskQueue, startToCloseTimeout: '2s', retry: ONCE };
  await failureOf(await start('outside', [{ steps: ['announce'], activity }]));
  child.kill('SIGCONT');
  const first = await until(() => reports.find((report) => /^runs|not reported/.test(report)));
  assert.match(first, /not reported: .*Temporal no longer waits/);
});

test('a step that is paused in its transaction does not block its retry', async (t) => {
  const [{ serve, run, insert, write, stored }, other] = [story(t), story(t)];
  const [{ child, reports }] = await Promise.all([workerProcess(other.id), serve({})]);
  const activity = { taskQueue: other.id, startToCloseTimeout: '3s' } as const;
  const workflow = await run(['pauseInTransaction'], { activity, input: insert('paused') });
  await until(() => reports.includes('pauses'));
  await other.serve({ pauseInTransaction: () => write('retry').then(() => 'done') });
  await workflow.result();
  child.kill('SIGCONT');
  await until(() => reports.some((report) => report.includes('not reported')));
  assert.deepEqual(await stored(), ['retry']);
});

for (const hours of [3, -3]) {
  test(`a worker whose wall clock is ${hours} h off is not refused, in a first attempt or a retry`, async (t) => {
    const [{ serve, run, insert, stored }, { id: taskQueue }] = [story(t), subject()];
    // The package accepts only a `Date.now` that looks native, as a bound function does.
    const source = `const now = Date.now; Date.now = (() => now() + ${hours * HOUR_S * 1000}).bind()`;
    const NODE_OPTIONS = `--import=data:text/javascript,${encodeURIComponent(source)}`;
    await Promise.all([workerProcess(taskQueue, { NODE_OPTIONS }), serve({})]);
    const activity = { taskQueue, scheduleToCloseTimeout: '50s', retry: { maximumAttempts: 2 } } as const;
    await (await run(['writeInTwoAttempts'], { activity, input: insert('written') })).result();
    assert.deepEqual(await stored(), ['written', 'written']);
  });
}

test('after a failure, two time-outs and a raised time-out, attempt 4 has the highest number', async (t) => {
  const hang = new Hang<Grant>(t);
  const { scope, serve, start, write, stored } = story(t);
  const attempts: { scheduledMs: number; number: number }[] = [];
  await serve({
    flaky: () =>
      client.withGrant(scope, { barriers: [pool] }, async (g) => {
        const { attempt: count, currentAttemptScheduledTimestampMs: scheduledMs } = activityInfo();
        attempts.push({ scheduledMs, number: g.attempt ?? 0 });
        if (count === 1) throw new Error('the first attempt fails');
        await (count < 4 ? hang.wait(g) : write('fourth', g));
      }),
  });
  const retry = { initialInterval: '2s', backoffCoefficient: 1 };
  const run = await start('outside', [{ steps: ['flaky'], activity: { startToCloseTimeout: '1s', retry } }]);
  await hang.reached();
  const zombie = await hang.reached();
  await until(async () => (await pendingOf(run))?.attempt === 4);
  await raiseTimeout(run);
  await until(async () => !(await pendingOf(run)));
  const [first, , third, fourth] = attempts;
  assert.ok(first && third && fourth && fourth.scheduledMs < third.scheduledMs, 'Temporal has dated attempt 4 back');
  assert.deepEqual([attempts.length, first.number, fourth.number > third.number], [4, 1, true]);
  assert.equal(await outcomeOf(write('zombie', zombie)), 'AttemptReplaced');
  assert.deepEqual(await stored(), ['fourth']);
});

test('an attempt that Temporal still waits for fails loudly', async (all) => {
  const lastFailureOf = async (run: WorkflowHandle) => {
    await until(async () => (await run.describe()).status.name === 'COMPLETED');
    const { events } = await run.fetchHistory();
    return events?.flatMap((event) => event.activityTaskStartedEventAttributes?.lastFailure ?? [])[0];
  };

  await all.test('if it is refused, even if it swallows the error', async (t) => {
    const { scope, serve, start } = story(t);
    await serve({
      async refused() {
        const { task = '', attempt = 0 } = currentAttempt() ?? {};
        if (activityInfo().attempt < 3) await client.withGrant(scope, { task, attempt: attempt + 1 }, () => undefined);
        await outcomeOf(client.withGrant(scope, () => undefined));
      },
    });
    const failure = await lastFailureOf(await start('outside', [{ steps: ['refused'] }]));
    assert.equal(failure?.applicationFailureInfo?.type, 'AttemptReplaced');
  });
});

test('a job that is retried across the upgrade has one effect', async (t) => {
  const earlier = { folder: await buildEarlierRelease() };
  for (const each of [{ a: earlier }, { b: earlier }]) {
    const system = await temporal('time-out', each);
    await stuckAttempt(t, system);
    await lowerAttemptLast(t, system);
  }
});
