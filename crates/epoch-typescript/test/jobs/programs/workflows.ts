// The workflows of the tests. Each test gives its worker the activities that its workflows name.

import {
  type ActivityOptions,
  ApplicationFailure,
  condition,
  continueAsNew,
  defineSignal,
  makeContinueAsNewFunc,
  scheduleActivity,
  scheduleLocalActivity,
  setHandler,
} from '@temporalio/workflow';
import { connect } from 'epochd';
import { withWorkflowGrant, type WorkflowGrantOptions } from 'epochd/workflow';

/** An activity's name, `local` or `try` and a name, names that run side by side, or a word of `perform`. */
type Step = string | string[];

export interface Plan {
  scope: string;
  steps: Step[];
  grant?: WorkflowGrantOptions;
  activity?: ActivityOptions;
  /** The first activity's argument. Each later activity gets its predecessor's result. */
  input?: unknown;
}

const OPTIONS: ActivityOptions = { startToCloseTimeout: '1h', retry: { initialInterval: '10ms' } };
const client = connect();

async function perform(plan: Plan, step: Step, input: unknown): Promise<unknown> {
  if (Array.isArray(step)) return Promise.all(step.map((each) => perform(plan, each, input)));
  if (step === 'fail') throw ApplicationFailure.retryable('the plan has failed');
  if (step === 'bug') throw new TypeError('the plan has a bug');
  if (step === 'continue as new') return continueAsNew<typeof outside>({ ...plan, steps: [] });
  if (step === 'nest') return withWorkflowGrant(plan.scope, () => input);
  if (step === 'nest another') return block({ ...plan, scope: `${plan.scope}/inner`, steps: ['inner'] });
  if (step === 'plain grant') return client.withGrant(plan.scope, () => input);
  if (step === 'await signal') return signalled().then(() => input);
  if (step.startsWith('try ')) return perform(plan, step.slice('try '.length), input).catch(() => input);
  const options = { ...OPTIONS, ...plan.activity };
  if (step.startsWith('local ')) return scheduleLocalActivity(step.slice('local '.length), [input], options);
  return scheduleActivity(step, [input], options);
}

function signalled(): Promise<void> {
  let isSignalled = false;
  setHandler(defineSignal('go'), () => void (isSignalled = true));
  setHandler(defineSignal('fail'), () => Promise.reject(ApplicationFailure.retryable('the handler has failed')));
  setHandler(defineSignal('renew'), () => makeContinueAsNewFunc({ workflowType: 'outside' })({ steps: [] }));
  return condition(() => isSignalled);
}

export async function outside(plan: Plan): Promise<unknown> {
  let value = plan.input;
  for (const step of plan.steps) value = await perform(plan, step, value);
  return value;
}

export function block(plan: Plan): Promise<unknown> {
  return withWorkflowGrant(plan.scope, plan.grant, () => outside(plan));
}

export function blocksSideBySide(...plans: Plan[]): Promise<unknown[]> {
  return Promise.all(plans.map(block));
}

export function blockThatIsCaught(plan: Plan): Promise<unknown> {
  return block(plan).catch(String);
}

export async function blockInCodeThatOutlivesOne(plan: Plan): Promise<unknown> {
  let hasEnded = false;
  const [later] = await withWorkflowGrant(plan.scope, () => [condition(() => hasEnded).then(() => block(plan))]);
  hasEnded = true;
  return later;
}
