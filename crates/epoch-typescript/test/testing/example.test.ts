// The example of the page "Test your worker".

import assert from 'node:assert/strict';
import { after, beforeEach, test } from 'node:test';
import { connect, GrantLost } from 'epochd';
import { startCluster } from 'epochd/testing';

const cluster = await startCluster();
beforeEach(() => cluster.reset());
after(() => cluster.stop());

test('a worker stops when its grant expires', async () => {
  const work = connect().withGrant('reports/x', async (g) => {
    await cluster.expire('reports/x');
    assert.ok(g.signal.aborted);
  });
  await assert.rejects(work, GrantLost);
});
