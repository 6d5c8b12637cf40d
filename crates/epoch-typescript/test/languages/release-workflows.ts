// Mirrors the workflow of `release_runs.py`.

import { condition, defineSignal, scheduleActivity, setHandler } from '@temporalio/workflow';
import { withWorkflowGrant } from 'epochd/workflow';

export function twoSteps(scope: string): Promise<boolean> {
  let taskQueue = '';
  setHandler(defineSignal<[string]>('go'), (queue) => void (taskQueue = queue));
  return withWorkflowGrant(scope, async () => {
    await scheduleActivity('step', [], { startToCloseTimeout: '1h' });
    await condition(() => taskQueue !== '');
    return scheduleActivity<boolean>('step', [], { taskQueue, startToCloseTimeout: '1h' });
  });
}
