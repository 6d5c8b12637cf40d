// Makes each delivery of a BullMQ job an attempt. The module reads only public fields of the job, and does
// not import BullMQ.

import { runAttempt } from '../attempts/ambient.js';
import { Delivery } from '../attempts/delivery.js';
import { checkAttempt, type TaskAttempt, taskName } from '../attempts/task.js';
import { AttemptReplaced, UsageError } from '../errors.js';
import { keepThreadReady } from '../keepalive/index.js';
import { checkOptions, kindOf } from '../values.js';
import { AmbiguousDelivery } from './ambiguous.js';

/**
 * Advice that is appended to the message of `AttemptReplaced`. BullMQ stores only the newest delivery's error.
 * That delivery gets `AttemptReplaced` only if its count went back, or if another job has its task, so the advice
 * covers those cases.
 */
const IF_STILL_WANTED =
  '. If Redis was restored, or the job was retried with resetAttemptsStarted, run `epochctl task clear` for this ' +
  'task, and retry the job. If a job in another Redis database has the same id and timestamp, give each job a ' +
  'random jobId';
/** Recognises `AttemptReplaced` in a job's `failedReason`, whichever version of the package threw it. */
const WAS_REPLACED = / was replaced by attempt \d/;

/** What `Job` and `SandboxedJob` have in common. */
export interface DeliveredJob {
  readonly id?: string | undefined;
  readonly queueQualifiedName: string;
  readonly timestamp: number;
  readonly attemptsStarted: number;
  readonly attemptsMade?: number | undefined;
  readonly failedReason?: string | undefined;
  readonly stalledCounter?: number | undefined;
  /** One entry for each failure. In a sandboxed job, the list is a JSON string. */
  readonly stacktrace?: readonly string[] | string | null | undefined;
}

export interface FenceJobsOptions {
  /**
   * States that no other Redis database or server has a job with this job's prefix, queue name and id: you have
   * only one, or each job gets a random `jobId`. You can change the option while jobs run. Default: false.
   */
  uniqueIds?: boolean | undefined;
}

/**
 * Wraps a processor, so that the grants of a job's newest delivery replace those of earlier deliveries:
 * `new Worker('reports', fenceJobs(processor))`. For a sandboxed processor, export the result from its file.
 *
 * BullMQ's lock token refuses the outcome of a stalled delivery, so also pass `token` to `moveToDelayed`.
 *
 * - A stall, a retry, `job.retry()`, `moveToDelayed` and waiting for children each lead to a higher attempt.
 * - After `resetAttemptsStarted`, the attempt's number comes from the job's stack traces and stalls. That count can
 *   be too low with `stackTraceLimit`, or after the job has moved itself. The job then gets `ScopeHeld`, or gets
 *   `AttemptReplaced` until you run `epochctl task clear`.
 * - A reused job id, and each run of a job scheduler, is another task, unless you set the same `timestamp`.
 * - Without `uniqueIds`, another tenant's job may have the same id and timestamp. So a retry replaces earlier
 *   deliveries only in the scopes that it asks for. A replayed write causes a warning, and fails the job for good
 *   if an earlier delivery does not explain it.
 * - If your version of BullMQ lacks `attemptsStarted`, jobs fail with `UsageError`.
 */
export function fenceJobs<Job extends DeliveredJob, Result>(
  processor: (job: Job, token?: string, signal?: AbortSignal) => Result | PromiseLike<Result>,
  options: FenceJobsOptions = {},
): (job: Job, token?: string, signal?: AbortSignal) => Promise<Result> {
  if (typeof processor !== 'function') {
    throw new UsageError(
      `fenceJobs takes the processor's function, not ${kindOf(processor)}; ` +
        'for a sandboxed processor, write `export default fenceJobs(processor)` in its file',
    );
  }
  checkOptions('fenceJobs()', options, ['uniqueIds']);
  const { uniqueIds = false } = options;
  if (typeof uniqueIds !== 'boolean') throw new UsageError(`uniqueIds must be true or false, not ${kindOf(uniqueIds)}`);
  keepThreadReady();
  // BullMQ passes the signal only to a function with three parameters.
  return async (job, token, signal) => {
    const attempt = attemptOf(job);
    const delivery = uniqueIds ? new Delivery(attempt) : new AmbiguousDelivery(attempt, explainsReplays(job, attempt));
    const outcome = await runAttempt(delivery, () => processor(job, token, signal));
    try {
      // No call to the cluster is needed: BullMQ accepts an outcome only with the newest delivery's token.
      return delivery.conclude(outcome);
    } catch (error) {
      if (error instanceof AttemptReplaced) error.message += IF_STILL_WANTED;
      throw error;
    }
  };
}

function attemptOf(job: DeliveredJob): TaskAttempt {
  const { id, queueQualifiedName, timestamp, attemptsStarted } = Object(job) as Partial<DeliveredJob>;
  if (!id || !queueQualifiedName || timestamp === undefined || !attemptsStarted) {
    const [missing] = Object.entries({ attemptsStarted, queueQualifiedName, id }).find(([, value]) => !value) ?? [];
    throw new UsageError(
      `the job has no ${missing ?? 'timestamp'}, so its deliveries cannot be ordered; ` +
        'upgrade BullMQ, and let a Worker call the processor',
    );
  }
  // A job's id can be reused once the job is removed. The timestamp distinguishes jobs with the same id.
  const task = taskName('bullmq', queueQualifiedName, id, String(timestamp));
  return checkAttempt({ task, attempt: Math.max(attemptsStarted, failedDeliveries(job) + 1) });
}

/**
 * Whether the job's own history explains a replayed write. It does not if this is the first delivery, or if the
 * last delivery was refused while BullMQ still waited for it: then something else has worked under the task's name.
 */
function explainsReplays({ attemptsMade = 0, failedReason = '' }: DeliveredJob, { attempt }: TaskAttempt): boolean {
  return (attempt > 1 || attemptsMade > 0) && !WAS_REPLACED.test(failedReason);
}

/**
 * Counts the job's failures and stalls. `resetAttemptsStarted` does not clear this count. Without it, the
 * delivery after a reset would have too low an attempt number, and the cluster would refuse it.
 */
function failedDeliveries({ stacktrace, stalledCounter = 0 }: DeliveredJob): number {
  const failures: unknown = typeof stacktrace === 'string' ? JSON.parse(stacktrace) : stacktrace;
  return stalledCounter + (Array.isArray(failures) ? failures.length : 0);
}
