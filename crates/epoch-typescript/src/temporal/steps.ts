// Resumes the grants of a workflow's blocks around each activity that the blocks schedule.

import { Buffer } from 'node:buffer';
import { ApplicationFailure, type Context } from '@temporalio/activity';
import type { Client } from '../client.js';
import { isGone } from '../detached.js';
import { GIVEN_UP, GrantLost } from '../errors.js';
import { Grant } from '../grant.js';
import { markStepGrant } from '../overlap.js';
import { onAbort } from '../signals.js';
import { GRANTS_HEADER, RUN_RESET, type StepGrant } from '../workflow/wire.js';
import { isShutdown } from './deadline.js';
import type { ActivityFence } from './fence.js';

interface StepInput {
  headers?: Record<string, { data?: Uint8Array | null } | undefined>;
}

export function resumeSteps(client: Client, context: Context): ActivityFence {
  const { info } = context;
  return {
    inbound: {
      async execute(input, next) {
        const header = (input as StepInput).headers?.[GRANTS_HEADER]?.data;
        if (!header) return next(input);
        const grants = JSON.parse(Buffer.from(header).toString()) as StepGrant[];
        const runId = info.workflowExecution?.runId;
        // The run from before the reset may still have steps running under the handle's epoch.
        if (grants.some((grant) => grant.run_id !== runId)) {
          const message = 'the workflow was reset while it held a grant; it runs this step again under a new epoch';
          throw ApplicationFailure.create({ message, type: RUN_RESET, nonRetryable: true, details: [runId] });
        }
        return runUnder(client, context, grants, () => next(input));
      },
    },
  };
}

async function runUnder(
  client: Client,
  context: Context,
  grants: StepGrant[],
  step: () => Promise<unknown>,
): Promise<unknown> {
  const [outermost, ...inner] = grants;
  if (!outermost) return step();
  const progress = { isResumed: false };
  try {
    return await client.withResumed(outermost.handle, (grant) => {
      progress.isResumed = true;
      markStepGrant(grant);
      if (context.info.isLocal) dismissIfCancelled(context, grant);
      return runUnder(client, context, inner, step);
    });
  } catch (error) {
    if (context.info.isLocal && error instanceof GrantLost && context.cancellationSignal.aborted) {
      // This promise rejects with the error that the SDK reports as a cancellation.
      await context.cancelled;
    }
    // A loss during the step may be only this worker's, so it stays retryable. The retry's resume decides.
    throw progress.isResumed ? error : finalIfGone(error);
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

/** Makes the cluster's refusal of a handle non-retryable, because a grant that has ended never comes back. */
export function finalIfGone(error: unknown): unknown {
  const isFinal = error instanceof GrantLost && isGone(error);
  return isFinal ? ApplicationFailure.nonRetryable(error.message, 'GrantLost') : error;
}
