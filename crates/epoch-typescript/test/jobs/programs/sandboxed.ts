// A sandboxed processor. Its first two attempts fail, and leave their grants held.

import type { SandboxedJob } from 'bullmq';
import { connect } from 'epochd';
import { fenceJobs } from 'epochd/bullmq';

export default fenceJobs(async (job: SandboxedJob<string>) => {
  const g = await connect({ endpoints: job.data }).grant(job.queueName);
  if (Number(g.attempt) < 3) throw new Error('late');
  await g.release();
  return [g.task, g.attempt];
});
