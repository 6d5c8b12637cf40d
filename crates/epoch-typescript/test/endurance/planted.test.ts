// Shows that each planted bug fails a short run, at the check that is meant to catch it. The tests need the
// test build of the programs.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { startGuards } from './growth/guards.js';
import { grown, runLoad } from './growth/load.js';
import { violations } from './jobs/check.js';
import { RESOURCES } from './jobs/messages.js';
import { JOBS_MIN } from './jobs/plan.js';
import { type Bugs, runJobs } from './jobs/run.js';
import { LONG_RUN, Site } from './site.js';

const atEach = (promise: string) => RESOURCES.map((resource) => `${promise} at ${resource}`);
const CASES: [Bugs, string[]][] = [
  [{ worker: 'attempts left out' }, ['a retry gets the scope at once', ...atEach('no late write')]],
  [{ worker: 'number in the intent' }, atEach('one effect')],
  [{ server: 'late-attempt-accepted' }, atEach('no late write')],
  [{ server: 'stuck-attempt-stays' }, ['a retry gets the scope at once']],
];

for (const [bugs, broken] of CASES) {
  test(`the jobs fail with a bug in the ${Object.entries(bugs).flat().join(': ')}`, LONG_RUN, async (t) => {
    const found = violations(await runJobs(t, 2 * JOBS_MIN, bugs));
    for (const [promise, cases] of Object.entries(found)) {
      console.log(`broken ${cases.length} times: ${promise}; ${String(cases[0])}`);
    }
    for (const promise of broken) assert.ok(promise in found, `this has held: ${promise}`);
  });
}

test('without lifetimes and forgetting, the cluster and each guard are found to grow', LONG_RUN, async (t) => {
  const site = await Site.start(t);
  const found = grown(
    await runLoad(site, await startGuards(site), { periods: 5, periodSeconds: 2, jobsPerSecond: 10 }),
  );
  const owners = ['PostgreSQL guard: ', 'PostgreSQL ledger: ', 'SQLite ledger: epoch_'];
  const tables = owners.flatMap((owner) => [`${owner}fence`, `${owner}intent`]);
  for (const name of ['cluster: state', ...tables]) assert.ok(found.includes(name), name);
});
