// Makes each attempt of a Temporal activity an attempt in epochd.
//
// After an activity is reset, Temporal can still accept the report of an attempt from before the reset. An attempt
// that Temporal no longer waits for must therefore report nothing. Throwing `CompleteAsyncError` makes the worker
// skip the report.

import { Buffer } from 'node:buffer';
import { CompleteAsyncError, type Context } from '@temporalio/activity';
import { runAttempt, runWithoutAttempt } from '../attempts/ambient.js';
import { Delivery } from '../attempts/delivery.js';
import { GrantLost, UsageError } from '../errors.js';
import { hasProperty } from '../values.js';
import { GRANTS_HEADER, isOwnActivity, type StepGrant } from '../workflow/wire.js';
import { ActivityDeadline } from './deadline.js';
import { Execution } from './execution.js';

export interface ActivityFence {
  inbound: { execute<Input>(input: Input, next: (input: Input) => Promise<unknown>): Promise<unknown> };
}

interface WithHeaders {
  headers?: Record<string, { data?: Uint8Array | null } | undefined>;
}

/** The activities that have the interceptor already. A worker may list it beside `epochdPlugin`, which adds it too. */
const fenced = new WeakSet<Context>();

/**
 * An interceptor that makes the grants of an activity's newest attempt replace those of earlier attempts.
 * List it first: `Worker.create({ interceptors: { activity: [fenceActivities] }, ... })`. `epochdPlugin` does that.
 *
 * The interceptor must be first, so that no other interceptor turns a withheld report into a failure. Local
 * activities get no task, attempt or deadline.
 *
 * An attempt loses its grants, and gets no new one, when Temporal times it out by its current options, and when
 * the SDK reports its cancellation. A worker's shutdown does not count as a cancellation.
 *
 * The worker asks Temporal for a retry's start time, which orders the attempts, and about each attempt that nears its
 * deadline. So it needs the permission to describe workflows. Without an answer, it keeps the deadline that it knows,
 * and uses the retry's scheduled time, which a change of options can lower.
 *
 * A replaced or overdue attempt reports nothing if Temporal no longer waits for it. Otherwise it fails, and the retry
 * policy applies.
 *
 * After your own `CompleteAsyncError`, work in the background keeps the attempt until its deadline, and its report
 * is not checked.
 */
export function fenceActivities(context: Context): ActivityFence {
  if (!hasProperty(context, 'info')) {
    throw new UsageError('the worker calls fenceActivities; write interceptors: { activity: [fenceActivities] }');
  }
  return { inbound: { execute: (input, next) => execute(context, input, () => next(input)) } };
}

/** Returns the grants of the blocks that enclose an activity. A worker of version 0.2 leaves fields out. */
export function grantsIn(input: unknown): Partial<StepGrant>[] {
  const header = (input as WithHeaders).headers?.[GRANTS_HEADER]?.data;
  return header ? (JSON.parse(Buffer.from(header).toString()) as Partial<StepGrant>[]) : [];
}

async function execute(context: Context, input: unknown, activity: () => Promise<unknown>): Promise<unknown> {
  if (fenced.has(context)) return activity();
  fenced.add(context);
  const { info } = context;
  // The server does not schedule a local activity, so nothing orders its attempts. The package's own activities
  // belong to the workflow's task.
  if (info.isLocal || isOwnActivity(info.activityType)) return runWithoutAttempt(activity);
  const execution = new Execution(context);
  if (!(await execution.begin())) withhold(context, 'the attempt was not run, as Temporal no longer waits for it');
  const attempt = execution.activityAttempt();
  const deadline = new ActivityDeadline(execution);
  await deadline.start();
  const delivery = new Delivery(attempt, deadline);
  if (deadline.signal.aborted && !deadline.isCancelled) return object(execution, deadline.signal.reason as Error);

  // An activity that throws `CompleteAsyncError` continues in the background, and reports its outcome itself.
  const goesOn = (error: unknown) => error instanceof CompleteAsyncError;
  const outcome = await runAttempt(delivery, activity, goesOn);
  const isInBackground = outcome.status === 'rejected' && goesOn(outcome.reason);
  if (!isInBackground || !delivery.isUsed) deadline.stop();
  if (isInBackground) throw outcome.reason;
  // A step's attempt has no task in the cluster, so it may not have heard of its retry.
  const mayBeStale = grantsIn(input).length > 0 && (outcome.status === 'rejected' || execution.mayHaveTimedOut());
  if (mayBeStale && (await execution.isAwaited()) === false) {
    delivery.state = 'failed';
    withhold(context, 'Temporal no longer waits for this attempt');
  }
  return report(execution, delivery, deadline, outcome);
}

/** Returns the activity's result or throws its error, unless the attempt is replaced or given up. */
async function report(
  execution: Execution,
  delivery: Delivery,
  deadline: ActivityDeadline,
  outcome: PromiseSettledResult<unknown>,
): Promise<unknown> {
  const error: unknown = outcome.status === 'rejected' ? outcome.reason : undefined;
  const isOverdue = delivery.isUsed && deadline.signal.aborted && !deadline.isCancelled;
  const outage = await delivery.refresh().catch((failure: unknown) => failure);
  const objection = delivery.knownReplacement(error) ?? (isOverdue ? (deadline.signal.reason as Error) : undefined);
  if (objection) {
    delivery.state = 'failed';
    return object(execution, objection);
  }
  if (outage instanceof Error && (await isAbandoned(execution))) {
    delivery.state = 'failed';
    withhold(execution.context, `it may have been replaced, and ${String(outage)}`);
  }
  // This promise rejects with the error that the SDK reports as a cancellation.
  if (deadline.isCancelled && error instanceof GrantLost) await execution.context.cancelled;
  return delivery.conclude(outcome);
}

/** Ends an attempt that may not succeed. If Temporal waits for it, silence would stall the run until a time-out. */
async function object(execution: Execution, objection: Error): Promise<never> {
  if (await isAbandoned(execution)) withhold(execution.context, objection.message);
  throw objection;
}

async function isAbandoned(execution: Execution): Promise<boolean> {
  const isAwaited = await execution.isAwaited();
  return isAwaited === undefined ? execution.mayHaveTimedOut() : !isAwaited;
}

export function withhold({ log }: Context, cause: string): never {
  log.warn(`epochd: the activity's outcome is not reported: ${cause}`);
  throw new CompleteAsyncError();
}
