// Tests each way in which BullMQ redelivers a job, or delivers another job with the same id.

import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { resolve } from 'node:path';
import { test, type TestContext } from 'node:test';
import { DelayedError, type Job, type Processor, type Queue, WaitingChildrenError, Worker } from 'bullmq';
import type { Grant } from 'epochd';
import { fenceJobs } from 'epochd/bullmq';
import { Gateway } from 'epochd/gateway';
import { client, nodes } from '../../postgres/stage.js';
import { until } from '../../support/cluster.js';
import { connection, openQueue, outcomeOf, sandbox } from '../bullmq.js';
import { GATEWAY_URL, mails } from '../stage.js';

/** Starts a worker in which each delivery acquires the job's scope, keeps it as stuck work would, and runs `then`. */
function serve(t: TestContext, then: (...args: Parameters<Processor>) => unknown, queue = openQueue(randomUUID())) {
  const grants: Grant[] = [];
  const processor = fenceJobs(async (job: Job, token, signal) => {
    grants.push(await client.grant(`${queue.qualifiedName}/${job.name}`));
    return (await then(job, token, signal)) ?? 'done';
  });
  const worker = new Worker(queue.name, processor, { connection, prefix: queue.opts.prefix });
  t.after(() => worker.close());
  const intentCount = () => new Set(grants.map((g) => g.taskIntent())).size;
  return { queue, worker, grants, numbers: () => grants.map((g) => g.attempt), intentCount };
}

async function retried(queue: Queue, job: Job, resets = true): Promise<unknown> {
  await job.retry('failed', { resetAttemptsMade: resets, resetAttemptsStarted: resets });
  return outcomeOf(queue, job);
}

async function delay(job: Job, token?: string): Promise<never> {
  await job.moveToDelayed(Date.now(), token);
  throw new DelayedError();
}

for (const resets of [false, true]) {
  test(`a manual retry ${resets ? 'with' : 'without'} resetAttemptsStarted replaces the last attempt`, async (t) => {
    const { queue, grants, numbers, intentCount } = serve(t, (): void => assert.ok(grants.length > 2, 'late'));
    const job = await queue.add('a', {}, { attempts: 2 });
    assert.equal(await outcomeOf(queue, job), 'late');
    assert.equal(await retried(queue, job, resets), 'done');
    assert.deepEqual([numbers(), intentCount()], [[1, 2, 3], 1]);
  });
}

test('a reset that leaves no trace of earlier deliveries is refused, and the advice works', async (t) => {
  const { queue, grants } = serve(t, (): void => assert.ok(grants.length > 2, 'late'));
  const job = await queue.add('a', {}, { attempts: 2, stackTraceLimit: 0 });
  assert.equal(await outcomeOf(queue, job), 'late');
  await grants[1]?.release();
  await job.retry('failed', { resetAttemptsStarted: true });
  const advice = /of "(.+)" was replaced by attempt 2.*epochctl task clear/.exec(String(await outcomeOf(queue, job)));
  await nodes.epochctl('task', 'clear', advice?.[1] ?? assert.fail('no advice'));
  assert.equal(await retried(queue, job), 'done');
  assert.equal(grants[2]?.attempt, 1);
});

test('a job that delays itself and waits for a child stays one task', async (t) => {
  const children = openQueue(randomUUID());
  const { queue, numbers, intentCount } = serve(t, async (job, token = '') => {
    if (job.attemptsStarted === 1) await delay(job, token);
    const parent = { id: job.id ?? '', queue: job.queueQualifiedName };
    if (job.attemptsStarted === 2) await children.add('child', {}, { parent });
    if (await job.moveToWaitingChildren(token)) throw new WaitingChildrenError();
  });
  const job = await queue.add('a', {});
  await until(() => job.isWaitingChildren());
  serve(t, () => undefined, children);
  assert.equal(await outcomeOf(queue, job), 'done');
  assert.deepEqual([numbers(), intentCount()], [[1, 2, 3], 1]);
});

for (const isNamed of [false, true]) {
  test(`a job that delays itself ${isNamed ? 'sends each named reminder' : 'fails at an unnamed reminder'}`, async (t) => {
    const queue = openQueue(randomUUID());
    const remind = fenceJobs(async (job: Job<{ round: number }>, token) => {
      const { round } = job.data;
      await client.withGrant(`reports/${queue.name}`, async (g) => {
        const headers = new Headers(isNamed ? { 'Idempotency-Key': g.taskIntent(`reminder-${round}`) } : {});
        const mail = new Gateway(GATEWAY_URL).bind(g);
        assert.ok((await mail.fetch('/remind', { method: 'POST', body: queue.name, headers })).ok);
      });
      if (round === 3) return 'done';
      await job.updateData({ round: round + 1 });
      return delay(job, token);
    });
    const worker = new Worker(queue.name, remind, { connection });
    t.after(() => worker.close());
    const outcome = String(await outcomeOf(queue, await queue.add('a', { round: 1 })));
    assert.match(outcome, isNamed ? /^done$/ : /Name each write through a gateway/);
    assert.equal(mails.filter(({ body }) => body === queue.name).length, isNamed ? 3 : 0);
  });
}

test('an id that is used again is a new task, however odd it is', async (t) => {
  const { queue, numbers, intentCount } = serve(t, (job) => assert.equal(job.attemptsStarted, 2));
  for (const name of ['first', 'second']) {
    const job = await queue.add(name, {}, { jobId: `é\n${'x'.repeat(2000)}`, attempts: 2 });
    assert.equal(await outcomeOf(queue, job), 'done');
    await job.remove();
  }
  assert.deepEqual([numbers(), intentCount()], [[1, 2, 1, 2], 2]);
});

test("a queue's prefix is part of the task", async (t) => {
  for (const prefix of ['staging', '{live}']) {
    const { queue, grants } = serve(t, () => undefined, openQueue('mail', prefix));
    assert.equal(await outcomeOf(queue, await queue.add('a', {}, { timestamp: 7 })), 'done');
    assert.equal(grants[0]?.task, `bullmq/${prefix}:mail/1/7`);
  }
});

test('each run of a job scheduler is a task of its own', async (t) => {
  const { queue, grants, numbers, intentCount } = serve(t, (): unknown => grants.at(-1)?.release());
  await queue.upsertJobScheduler('often', { every: 100, limit: 3 });
  await until(async () => (await queue.getCompletedCount()) === 3);
  assert.deepEqual([numbers(), intentCount()], [[1, 1, 1], 3]);
});

test("the processor still gets BullMQ's signal", async (t) => {
  const { queue, worker, grants } = serve(t, (_job, _token, signal) =>
    once(signal ?? assert.fail('no signal'), 'abort').then(() => 'cancelled'),
  );
  const job = await queue.add('a', {});
  await until(() => grants.length);
  worker.cancelJob(job.id ?? '');
  assert.equal(await outcomeOf(queue, job), 'cancelled');
});

for (const useWorkerThreads of [false, true]) {
  test(`a sandbox in a ${useWorkerThreads ? 'thread' : 'process'} has the same task and numbers`, async (t) => {
    const queue = openQueue(randomUUID());
    const options = { connection, ...sandbox(useWorkerThreads) };
    const worker = new Worker(queue.name, resolve('test/jobs/programs/sandboxed.js'), options);
    t.after(() => worker.close());
    const job = await queue.add('a', nodes.endpoints.join(), { attempts: 2 });
    assert.equal(await outcomeOf(queue, job), 'late');
    assert.deepEqual(await retried(queue, job), [`bullmq/bull:${queue.name}/1/${job.timestamp}`, 3]);
  });
}
