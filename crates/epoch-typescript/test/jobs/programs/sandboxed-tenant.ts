// A sandboxed processor that acquires its tenant's scope. For the tenant `retries`, the first attempt stays stuck.

import type { SandboxedJob } from 'bullmq';
import { connect } from 'epochd';
import { fenceJobs } from 'epochd/bullmq';
import { setting } from '../../support/cluster.js';

export default fenceJobs(async ({ queueName }: SandboxedJob) => {
  const g = await connect().grant(`${setting('TENANT')}/${queueName}`);
  if (setting('TENANT') === 'retries' && g.attempt === 1) throw new Error('timed out');
  await g.release();
  return g.attempt;
});
