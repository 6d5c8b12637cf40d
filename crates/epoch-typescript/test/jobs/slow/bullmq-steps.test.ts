// Tests the manual's advice for a BullMQ job that keeps one grant while it moves itself from step to step.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { DelayedError, type Job } from 'bullmq';
import { withAttempt } from 'epochd';
import { fenceJobs } from 'epochd/bullmq';
import { client, subject } from '../../postgres/stage.js';
import { Tenants } from '../tenants.js';

for (const uniqueIds of [false, true]) {
  test(`a grant that is taken outside the attempt outlasts moveToDelayed, uniqueIds: ${uniqueIds}`, async (t) => {
    const { scope } = subject();
    const processor = async (job: Job<{ handle?: string }>, token?: string) => {
      const { handle } = job.data;
      if (handle === undefined) {
        const detached = await withAttempt(undefined, () => client.withGrant(scope, (g) => g.detach()));
        await job.updateData({ handle: detached });
        await job.moveToDelayed(Date.now(), token);
        throw new DelayedError();
      }
      await client.withResumed(handle, { step: 1 }, (g) => g.putRecord('report', { intent: g.taskIntent() }));
      return client.release(handle);
    };
    const job = await new Tenants(t).submit(0, fenceJobs(processor, { uniqueIds }));
    assert.equal(await job.outcome(), true);
  });
}
