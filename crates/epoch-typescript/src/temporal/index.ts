// Makes each attempt of a Temporal activity an attempt in epochd.
//
// After an activity is reset, Temporal can still accept the report of an attempt from before the reset. A
// replaced attempt must therefore report nothing. Throwing `CompleteAsyncError` makes the worker skip the
// report.

import { CompleteAsyncError, type Context, type Info } from '@temporalio/activity';
import { runAttempt, runWithoutAttempt } from '../attempts/ambient.js';
import { Delivery } from '../attempts/delivery.js';
import { checkAttempt, type TaskAttempt, taskName } from '../attempts/task.js';
import { nowMs, wallMs } from '../clock.js';
import { Unavailable, UsageError } from '../errors.js';
import { keepThreadReady } from '../keepalive/index.js';

/** The last three digits of an attempt's number in epochd are Temporal's own attempt count. */
const COUNTS = 1000;
/**
 * An attempt's scheduled time is invalid if it is earlier than this. Temporal produces such a time when it counts
 * a retry's back-off from the start of 1970.
 */
const SCHEDULED_MS_MIN = Date.UTC(2000, 0);

// Start the keepalive thread on import. The worker calls the interceptor only once an activity has arrived,
// and that activity would have to wait for the thread.
keepThreadReady();

/** The fields of `Info` that only some versions of Temporal's SDK have. */
interface OlderInfo {
  namespace?: string;
  workflowNamespace?: string;
  currentAttemptScheduledTimestampMs?: number;
}

export interface ActivityFence {
  inbound: { execute<Input>(input: Input, next: (input: Input) => Promise<unknown>): Promise<unknown> };
}

/**
 * An interceptor that makes the grants of an activity's newest attempt replace those of earlier attempts.
 * List it first: `Worker.create({ interceptors: { activity: [fenceActivities] }, ... })`.
 *
 * The interceptor must be first, so that no other interceptor turns a withheld report into a failure. Local
 * activities get no task or attempt.
 *
 * If the cluster does not answer, an attempt reports its outcome only while it is younger than its
 * start-to-close and heartbeat time-outs. Otherwise Temporal times the attempt out, and retries.
 *
 * If you change an activity's options after a time-out, Temporal 1.31 dates the retry to 1970. That attempt
 * fails with `Unavailable` before the activity runs, and the retry policy applies. To avoid this, pause the
 * activity for the change.
 *
 * After your own `CompleteAsyncError`, work in the background keeps the attempt, and its report is not
 * checked.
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
  // An activity that throws `CompleteAsyncError` continues in the background, and reports its outcome itself.
  const goesOn = (error: unknown) => error instanceof CompleteAsyncError;
  const outcome = await runAttempt(delivery, activity, goesOn);
  if (outcome.status === 'rejected' && goesOn(outcome.reason)) throw outcome.reason;
  let objection: string | undefined;
  try {
    await delivery.refresh();
    objection = delivery.knownReplacement()?.message;
  } catch (error) {
    // If the attempt was not replaced after all, withholding the report only costs a time-out and a retry,
    // which replays the attempt's intents.
    if (mayHaveTimedOut(info, startMs)) objection = `it may have been replaced, and ${String(error)}`;
  }
  if (objection === undefined) return delivery.conclude(outcome);
  delivery.state = 'failed';
  log.warn(`epochd: the activity's outcome is not reported: ${objection}`);
  throw new CompleteAsyncError();
}

/** Derives the task and the attempt's number. The Python package must match, as both can serve one task queue. */
function attemptOf(info: Info): TaskAttempt {
  const older: OlderInfo = info;
  const { namespace = older.workflowNamespace, currentAttemptScheduledTimestampMs: attemptMs } = older;
  const runId = info.workflowExecution?.runId ?? info.activityRunId;
  if (!namespace || !runId || attemptMs === undefined) {
    throw new UsageError(
      "the activity's info lacks its namespace, its run id or its attempt's time; upgrade @temporalio/worker",
    );
  }
  // Refuse an attempt with an invalid scheduled time. The Python package falls back to the start time that the
  // server reports, but this SDK does not expose that time. The worker's own clock is no substitute: it could
  // give this attempt a higher number than the next retry.
  if (attemptMs < SCHEDULED_MS_MIN) {
    throw new Unavailable(
      'Temporal has dated this attempt to 1970, so it cannot be ordered and was not run; the next retry will run. ' +
        'To avoid this, pause an activity before you change its options',
    );
  }
  const firstMs = info.scheduledTimestampMs;
  return checkAttempt({
    // A workflow run can reuse an activity id. The scheduled time distinguishes activities with the same id.
    task: taskName('temporal', namespace, runId, info.activityId, String(firstMs)),
    // A reset returns Temporal's count to 1, but each attempt is scheduled later than the one before.
    attempt: Math.max(attemptMs - firstMs, 0) * COUNTS + Math.min(info.attempt, COUNTS - 1),
  });
}

/**
 * Whether Temporal may have timed this attempt out. An attempt that has not reported its outcome can be replaced
 * only after a time-out.
 */
function mayHaveTimedOut(info: Info, startMs: number): boolean {
  // The age by the wall clock also includes any pause of the worker before the activity began.
  const ageMs = Math.max(nowMs() - startMs, wallMs() - info.currentAttemptScheduledTimestampMs);
  return [info.startToCloseTimeoutMs, info.heartbeatTimeoutMs ?? 0].some((limitMs) => limitMs > 0 && ageMs >= limitMs);
}
