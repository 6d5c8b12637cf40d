import assert from 'node:assert/strict';
import { test } from 'node:test';
import { subject } from '../../postgres/stage.js';
import { bullmq } from '../bullmq.js';
import { start } from '../stage.js';
import { leaderKill, lowerAttemptLast, stuckAttempt } from '../stories.js';
import { address, scheduleReport, temporal } from '../temporal.js';

const SYSTEMS = {
  'BullMQ, after a stall': () => bullmq('stall'),
  'BullMQ, after a time-out by Promise.race': () => bullmq('time-out'),
  'Temporal, after a time-out': () => temporal('time-out'),
  'Temporal, after a reset': () => temporal('reset'),
};

for (const [name, open] of Object.entries(SYSTEMS)) {
  test(name, async (all) => {
    const system = await open();
    await all.test("a process's first grant replaces a stuck attempt", (t) => stuckAttempt(t, system));
    await all.test('so does a later grant', (t) => stuckAttempt(t, system));
    await all.test('also during a leader election', (t) => stuckAttempt(t, system, leaderKill(t)));
    await all.test('also under a new leader', (t) => stuckAttempt(t, system, leaderKill(t, { awaitsElection: true })));
    await all.test('the lower attempt is refused if it asks last', (t) => lowerAttemptLast(t, system));
    await all.test('also after a leader kill', (t) => lowerAttemptLast(t, system, leaderKill(t)));
  });
}

test('Temporal retries an attempt that it has dated to 1970', async (t) => {
  await stuckAttempt(t, await temporal('change of options'));
});

test("the manual's Temporal worker writes its report", async () => {
  await start(process.execPath, ['examples/temporal_worker.js'], { TEMPORAL_ADDRESS: address });
  const { id, stored } = subject();
  const activity = await scheduleReport(id, 'reports');
  await activity.result();
  assert.deepEqual(await stored(), ['the report']);
});
