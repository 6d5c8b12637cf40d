// This test runs jobs on BullMQ with hangs, pauses and redeliveries. EPOCHD_JOBS sets the number of jobs, and
// EPOCH_SEED sets the random seed.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { coverage, violations } from './jobs/check.js';
import { runJobs } from './jobs/run.js';
import { LONG_RUN, wholeSetting } from './site.js';

const count = wholeSetting('EPOCHD_JOBS', 10_000);

test(
  `each of ${count} jobs has one effect, and no attempt writes after a higher one's barrier`,
  LONG_RUN,
  async (t) => {
    const evidence = await runJobs(t, count);
    const counts = coverage(evidence);
    console.table(counts);
    assert.deepEqual(violations(evidence), {});
    for (const [what, times] of Object.entries(counts)) assert.ok(times > 0, `the run had no ${what}`);
  },
);
