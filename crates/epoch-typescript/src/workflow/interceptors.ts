// The workflow's interceptors. They hand the grants to each step, and release what the workflow's end leaves open.

import {
  ActivityFailure,
  type ActivityInput,
  ApplicationFailure,
  ContinueAsNew,
  defaultPayloadConverter,
  type LocalActivityInput,
  scheduleActivity,
  scheduleLocalActivity,
  TemporalFailure,
  type WorkflowInterceptors,
} from '@temporalio/workflow';
import { UsageError } from '../errors.js';
import { enclosing, hasOpenBlocks, releaseOpenBlocks } from './block.js';
import { GRANTS_HEADER, isOwnActivity, OLD_RUN, RUN_RESET } from './wire.js';

let isInstalled = false;

export function hasInterceptors(): boolean {
  return isInstalled;
}

/** Temporal calls this for each run, because `epochdPlugin` lists this module. Workflow code does not call it. */
export function interceptors(): WorkflowInterceptors {
  isInstalled = true;
  return {
    inbound: [
      {
        execute: (input, next) => runWorkflow(() => next(input)),
        handleSignal: (input, next) => outsideBlocks(() => next(input)).catch(endFromSignal),
        handleUpdate: (input, next) => outsideBlocks(() => next(input)),
      },
    ],
    outbound: [
      {
        scheduleActivity: (input, next) => scheduleStep(input, next, scheduleActivity),
        scheduleLocalActivity: (input, next) => scheduleStep(input, next, scheduleLocalActivity),
      },
    ],
  };
}

/** Turns a `UsageError` into a failure of the workflow. As a plain error, it would leave the run's caller waiting. */
export function asFailure(error: unknown): unknown {
  return error instanceof UsageError ? ApplicationFailure.nonRetryable(error.message, error.name) : error;
}

/** Whether `error` ends the run if nothing catches it. Any other error is a bug, and fails only the workflow task. */
export function endsRun(error: unknown): boolean {
  return error instanceof TemporalFailure || error instanceof ContinueAsNew || error instanceof UsageError;
}

async function runWorkflow(workflow: () => Promise<unknown>): Promise<unknown> {
  try {
    const result = await workflow();
    if (hasOpenBlocks()) await releaseOpenBlocks();
    return result;
  } catch (error) {
    if (endsRun(error) && hasOpenBlocks()) await releaseOpenBlocks();
    throw asFailure(error);
  }
}

/** A signal handler's failure or `continueAsNew` ends the run, while the workflow's function is still in its blocks. */
async function endFromSignal(error: unknown): Promise<never> {
  if (endsRun(error) && hasOpenBlocks()) await releaseOpenBlocks();
  throw asFailure(error);
}

/** Temporal calls a handler from within `setHandler` if its message came first. It must not inherit that block. */
function outsideBlocks<T>(handler: () => T): T {
  return enclosing.getStore() ? enclosing.run([], handler) : handler();
}

async function scheduleStep<Input extends ActivityInput | LocalActivityInput>(
  input: Input,
  next: (input: Input) => Promise<unknown>,
  schedule: (type: string, args: unknown[], options: Input['options'], types: Input['typeInfo']) => Promise<unknown>,
): Promise<unknown> {
  const blocks = enclosing.getStore() ?? [];
  if (blocks.length === 0 || isOwnActivity(input.activityType)) return next(input);
  const sent = blocks.map((block) => ({ block, grant: block.beginStep() }));
  const header = defaultPayloadConverter.toPayload(sent.map(({ grant }) => grant));
  try {
    const result = await next({ ...input, headers: { ...input.headers, [GRANTS_HEADER]: header } });
    const isLocal = schedule === scheduleLocalActivity;
    for (const { block, grant } of sent) block.succeedStep(grant, { isLocal });
    return result;
  } catch (error) {
    const runId = runAfterReset(error);
    for (const { block, grant } of sent) block.giveUpStep(grant, runId);
    if (runId === undefined) throw error;
    // The history goes on with an activity that this version lacks. Unlike a failure, this error is reported instead
    // of that mismatch.
    if (blocks.some((block) => block.isFromOldWorker)) throw new Error(OLD_RUN, { cause: error });
    return schedule(input.activityType, input.args, input.options, input.typeInfo);
  }
}

/** If a step has failed because its workflow was reset, returns the new run's id. */
function runAfterReset(error: unknown): string | undefined {
  // A local activity's failure may come without an `ActivityFailure` around it.
  const cause = error instanceof ActivityFailure ? error.cause : error;
  return cause instanceof ApplicationFailure && cause.type === RUN_RESET ? String(cause.details?.[0]) : undefined;
}
