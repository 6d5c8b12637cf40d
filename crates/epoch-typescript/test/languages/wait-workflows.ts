// Mirrors `wait_workflows.py`.

import { condition, defineSignal, scheduleActivity, setHandler, sleep } from '@temporalio/workflow';
import { withWorkflowGrant } from 'epochd/workflow';

export interface Plan {
  scope: string;
  queue: string;
  wait: string;
  ttl_ms: number;
  wait_ms: number;
  work_ms: number;
  timeout_ms: number;
}

export async function wait(plan: Plan): Promise<void> {
  let isSignalled = false;
  setHandler(defineSignal('go'), () => void (isSignalled = true));
  if (plan.ttl_ms === 0) return work(plan);
  await withWorkflowGrant(plan.scope, { ttl: plan.ttl_ms, taskQueue: plan.queue }, async () => {
    await work(plan);
    if (plan.wait === 'timer') await sleep(plan.wait_ms);
    if (plan.wait === 'signal') await condition(() => isSignalled);
    await work({ ...plan, wait: '', work_ms: 0 });
  });
}

function work(plan: Plan): Promise<void> {
  const retry = { initialInterval: plan.wait_ms || 1, maximumAttempts: plan.wait === 'back-off' ? 2 : 1 };
  return scheduleActivity('work', [plan], { taskQueue: plan.queue, startToCloseTimeout: plan.timeout_ms, retry });
}
