// Makes each attempt of a Temporal activity an attempt in epochd.
//
// After an activity's reset, Temporal can accept the report of an attempt from before it. So a
// replaced attempt reports nothing, which is what `CompleteAsyncError` tells the worker.

import { CompleteAsyncError, type Context, type Info } from '@temporalio/activity';
import { runAttempt, runWithoutAttempt } from '../attempts/ambient.js';
import { Delivery } from '../attempts/delivery.js';
import { checkAttempt, type TaskAttempt, taskName } from '../attempts/task.js';
import { nowMs, wallMs } from '../clock.js';
import { Unavailable, UsageError } from '../errors.js';
import { keepThreadReady } from '../keepalive/index.js';

/** A number's last three digits are Temporal's own count. */
const COUNTS = 1000;
/** An earlier time is a back-off that Temporal has added to 1970. */
const SCHEDULED_MS_MIN = Date.UTC(2000, 0);

// The worker first calls the interceptor when an activity has arrived, which is too late for this.
keepThreadReady();

/** What differs between the versions of Temporal's SDK. */
interface OlderInfo {
  namespace?: string;
  workflowNamespace?: string;
  currentAttemptScheduledTimestampMs?: number;
}

export interface ActivityFence {
  inbound: { execute<Input>(input: Input, next: (input: Input) => Promise<unknown>): Promise<unknown> };
}

/**
 * The grants of an activity's newest attempt replace those of earlier ones. List it first:
 * `Worker.create({ interceptors: { activity: [fenceActivities] }, ... })`.
 */
export function fenceActivities(context: Context): ActivityFence {
  if (!('info' in Object(context))) {
    throw new UsageError('the worker calls fenceActivities; write interceptors: { activity: [fenceActivities] }');
  }
  return { inbound: { execute: (input, next) => execute(context, () => next(input)) } };
}

async function execute({ info, log }: Context, activity: () => Promise<unknown>): Promise<unknown> {
  // The server does not schedule a local activity, so nothing orders its attempts.
  if (info.isLocal) return runWithoutAttempt(activity);
  const startMs = nowMs();
  const delivery = new Delivery(attemptOf(info));
  // Such an activity goes on in the background, and reports its outcome by itself.
  const goesOn = (error: unknown) => error instanceof CompleteAsyncError;
  const outcome = await runAttempt(delivery, activity, goesOn);
  if (outcome.status === 'rejected' && goesOn(outcome.reason)) throw outcome.reason;
  let objection: string | undefined;
  try {
    await delivery.refresh();
    objection = delivery.knownReplacement()?.message;
  } catch (error) {
    // If it was not replaced, silence costs a time-out and a retry, which replays its intents.
    if (mayHaveTimedOut(info, startMs)) objection = `it may have been replaced, and ${String(error)}`;
  }
  if (objection === undefined) return delivery.conclude(outcome);
  delivery.state = 'failed';
  log.warn(`epochd: the activity's outcome is not reported: ${objection}`);
  throw new CompleteAsyncError();
}

/** The Python package has the same rule, since workers of both can serve one task queue. */
function attemptOf(info: Info): TaskAttempt {
  const older: OlderInfo = info;
  const { namespace = older.workflowNamespace, currentAttemptScheduledTimestampMs: attemptMs } = older;
  const runId = info.workflowExecution?.runId ?? info.activityRunId;
  if (!namespace || !runId || attemptMs === undefined) {
    throw new UsageError(
      "the activity's info lacks its namespace, its run id or its attempt's time; upgrade @temporalio/worker",
    );
  }
  // Python uses the server's start time instead. This SDK hides that, and the worker's clock could outrank a retry.
  if (attemptMs < SCHEDULED_MS_MIN) {
    throw new Unavailable(
      'Temporal has dated this attempt to 1970, so it cannot be ordered and was not run; the next retry will run. ' +
        'To avoid this, pause an activity before you change its options',
    );
  }
  const firstMs = info.scheduledTimestampMs;
  return checkAttempt({
    // A run can use an activity id again. The time tells such activities apart.
    task: taskName('temporal', namespace, runId, info.activityId, String(firstMs)),
    // A reset returns Temporal's count to 1, but each attempt is scheduled later than the one before.
    attempt: Math.max(attemptMs - firstMs, 0) * COUNTS + Math.min(info.attempt, COUNTS - 1),
  });
}

/** Temporal starts the next attempt only after a report or a time-out. */
function mayHaveTimedOut(info: Info, startMs: number): boolean {
  // The wall clock also counts a pause of the worker before the activity began.
  const ageMs = Math.max(nowMs() - startMs, wallMs() - info.currentAttemptScheduledTimestampMs);
  return [info.startToCloseTimeoutMs, info.heartbeatTimeoutMs ?? 0].some((limitMs) => limitMs > 0 && ageMs >= limitMs);
}
