// Tests BullMQ workers of an earlier release beside today's, on one queue.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { subject } from '../../postgres/stage.js';
import { buildEarlierRelease } from '../../support/release.js';
import { bullmq } from '../bullmq.js';
import { mails } from '../stage.js';
import { type JobSystem, lowerAttemptLast, stuckAttempt } from '../stories.js';

const old = { folder: await buildEarlierRelease() };
const unique = { variables: { UNIQUE_IDS: 'true' } };

/** Delivers a job to worker A, which takes the scope, and then to worker B. */
async function deliverTwice(system: JobSystem) {
  const { a, b } = system;
  const row = subject();
  const job = await system.submit(row.id);
  await a.order('serve', row.id).reported('delivered');
  await a.order('ask').reported('holds');
  await b.order('serve', row.id).reported('delivered');
  const effects = async () => [await row.stored(), mails.filter(({ path }) => path === `/${row.id}`).length];
  return { job, effects };
}

/** Worker A writes, but has lost the job to worker B. */
async function retryAfterTheWrite(system: JobSystem): Promise<void> {
  const { a, b } = system;
  const { job, effects } = await deliverTwice(system);
  assert.equal(await a.order('write').reported('wrote'), 'done done');
  await a.reported('ended');
  await b.order('ask').reported('holds');
  // Each worker mails its own name, so the gateway recognises the intent, but not the payload.
  assert.equal(await b.order('write').reported('wrote'), 'done IntentReused');
  await b.reported('ended');
  assert.deepEqual([await job.result(), await effects()], ['b', [['a'], 1]]);
  for (const worker of [a, b]) await worker.order('stop').reported('idle');
}

const REPLACING = {
  'from the earlier release': { a: old },
  'to the earlier release': { b: old },
  'from uniqueIds, to the earlier release': { a: unique, b: old },
  'from uniqueIds, to the default': { a: unique },
};

for (const [name, workers] of Object.entries(REPLACING)) {
  test(`a retry ${name}`, async (all) => {
    const system = await bullmq('stall', workers);
    await all.test('has one effect', () => retryAfterTheWrite(system));
    await all.test('replaces a stuck attempt', (t) => stuckAttempt(t, system));
    await all.test('has the lower attempt refused if that asks last', (t) => lowerAttemptLast(t, system));
  });
}

test('a retry from the default, to uniqueIds', async (all) => {
  const system = await bullmq('stall', { b: unique });
  await all.test('has one effect', () => retryAfterTheWrite(system));
  await all.test('does not get the scope beside a stuck attempt', async () => {
    const { effects } = await deliverTwice(system);
    assert.equal(await system.b.order('ask').reported('ended'), 'ScopeHeld');
    await system.a.order('write').reported('wrote');
    assert.deepEqual(await effects(), [['a'], 1]);
  });
});
