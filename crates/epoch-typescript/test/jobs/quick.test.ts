// Runs one scenario of `stories.ts` for each job system. The tests in `slow/` run the other scenarios.

import { test } from 'node:test';
import { bullmq } from './bullmq.js';
import { stuckAttempt } from './stories.js';
import { temporal } from './temporal.js';
import { oneTenantRetries } from './tenants.js';

test('BullMQ: after a stall, the retry replaces a stuck attempt', async (t) => {
  await stuckAttempt(t, await bullmq('stall'));
});

test("BullMQ: one tenant's retry leaves the jobs of others alone", (t) => oneTenantRetries(t, 3));

test('Temporal: after a reset, the retry replaces a stuck attempt', async (t) => {
  await stuckAttempt(t, await temporal('reset'));
});
