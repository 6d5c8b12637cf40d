// Runs the example of the page "Fence a write".

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { startCluster } from 'epochd/testing';
import { run } from '../support/cluster.js';

test('the example refuses the late write, and then exits', async () => {
  await using cluster = await startCluster();
  const { stdout } = await run(process.execPath, ['examples/late_write.js'], { env: cluster.env });
  const refusal = "worker-a's late write is refused: 412 EPOCH_SUPERSEDED";
  assert.equal(stdout, `${refusal}\nthe report is by worker-a and worker-b\n`);
});
