// Resumes the grants of a workflow's blocks around each activity that the blocks schedule.

import { ApplicationFailure, type Context } from '@temporalio/activity';
import type { Client } from '../client.js';
import { GIVEN_UP, GrantLost, UsageError } from '../errors.js';
import { Grant } from '../grant.js';
import { markStepGrant } from '../overlap.js';
import { onAbort } from '../signals.js';
import { isGone } from '../step.js';
import { OLD_RUN, RUN_RESET, type StepGrant } from '../workflow/wire.js';
import { isShutdown } from './deadline.js';
import { type ActivityFence, grantsIn } from './fence.js';

/** Returns the plugin's barriers for a scope, or undefined if the plugin names none. */
export type BarriersOf = (scope: string) => Promise<readonly object[] | undefined>;

interface Resumer {
  client: Client;
  barriersOf: BarriersOf;
  context: Context;
}

export function resumeSteps(resumer: Resumer): ActivityFence {
  return {
    inbound: {
      async execute(input, next) {
        const grants = grantsIn(input);
        if (!grants.every(isComplete)) throw ApplicationFailure.nonRetryable(OLD_RUN, 'UsageError');
        const runId = resumer.context.info.workflowExecution?.runId;
        // A position from before a reset would not end the old run's later steps.
        if (grants.some((grant) => grant.run_id !== runId)) {
          const message = 'the workflow was reset, so it starts this activity again as a new step';
          throw ApplicationFailure.create({ message, type: RUN_RESET, nonRetryable: true, details: [runId] });
        }
        return runUnder(resumer, grants, () => next(input));
      },
    },
  };
}

function isComplete(grant: Partial<StepGrant>): grant is Required<StepGrant> {
  return grant.run_handle !== undefined && grant.position !== undefined;
}

async function runUnder(
  resumer: Resumer,
  [outermost, ...inner]: Required<StepGrant>[],
  activity: () => Promise<unknown>,
): Promise<unknown> {
  if (!outermost) return activity();
  const { client, barriersOf, context } = resumer;
  const { step, beside_from: besideFrom, given_up: givenUp } = outermost.position;
  const options = { step, besideFrom, givenUp, barriers: await barriersOf(outermost.scope) };
  const progress = { isResumed: false };
  try {
    return await client.withResumed(outermost.run_handle, options, (grant) => {
      progress.isResumed = true;
      markStepGrant(grant);
      if (context.info.isLocal) {
        // If its workflow task is lost, the next one gives the activity the position of a later time.
        Grant.markTaskUnstable(grant);
        dismissIfCancelled(context, grant);
      }
      return runUnder(resumer, inner, activity);
    });
  } catch (error) {
    if (context.info.isLocal && error instanceof GrantLost && context.cancellationSignal.aborted) {
      // This promise rejects with the error that the SDK reports as a cancellation.
      await context.cancelled;
    }
    // A loss during the step may be only this worker's, so it stays retryable. The retry's resume decides.
    if (progress.isResumed) throw error;
    // A grant that has ended never comes back.
    if (error instanceof GrantLost && isGone(error)) {
      const advice = 'If all workers were away for most of its TTL, give withWorkflowGrant more `ttl`';
      throw ApplicationFailure.nonRetryable(`${error.message}. ${advice}`, 'GrantLost');
    }
    return rethrowFinal(error);
  }
}

/** A local activity has no attempt to end its grants, so its cancellation does. The SDK also cancels at a time-out. */
function dismissIfCancelled({ cancellationSignal: signal }: Context, grant: Grant): void {
  const dismiss = () => {
    const message = 'the local activity was cancelled, so its grants have ended; stop';
    if (!isShutdown(signal)) Grant.dismiss(grant, new GrantLost(message, { reason: GIVEN_UP }));
  };
  if (signal.aborted) dismiss();
  else onAbort(signal, dismiss);
}

/** Makes a `UsageError` non-retryable, because each retry would have the same arguments. */
export function rethrowFinal(error: unknown): never {
  throw error instanceof UsageError ? ApplicationFailure.nonRetryable(error.message, error.name) : error;
}
