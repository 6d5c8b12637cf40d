// One attempt of an activity as Temporal's server sees it: its task, its number, and whether the server waits for it.
//
// The Python package derives the same names and numbers, as both can serve one task queue.

import { AsyncLocalStorage } from 'node:async_hooks';
import type { Context, Info } from '@temporalio/activity';
import { checkAttempt, type TaskAttempt, taskName } from '../attempts/task.js';
import { nowMs, pause, wallMs } from '../clock.js';
import { Unavailable, UsageError } from '../errors.js';

/** The last three digits of an attempt's number in epochd are Temporal's own attempt count. */
const COUNTS = 1000;
/**
 * An attempt's scheduled time is invalid if it is earlier than this. Temporal produces such a time when it counts
 * a retry's back-off from the start of 1970.
 */
const SCHEDULED_MS_MIN = Date.UTC(2000, 0);
/** How long a question to Temporal may delay an activity's start or its report. */
export const ASK_MS = 3000;
/** The values of gRPC's status code, and of a workflow's or activity's status, that matter here. */
const NOT_FOUND = 5;
const RUNNING = 1;
const PAUSED = 8;
/** The states of a pending activity in which no attempt runs: scheduled, and paused. */
const IDLE_STATES = [1, 4];
const STARTED = 2;
/** Within an activity, the SDK aborts each call at the activity's cancellation, whatever other signal it is given. */
const outsideActivity = AsyncLocalStorage.snapshot();

type Description = Awaited<ReturnType<Context['client']['workflowService']['describeWorkflowExecution']>>;
type Pending = Description['pendingActivities'][number];

export class Execution {
  readonly info: Info;
  readonly namespace: string;
  readonly runId: string;
  /** When the attempt reached this worker's interceptor, on the lease clock. */
  readonly arrivedMs = nowMs();
  /** When the attempt started, by the server's clock. The SDK does not report this, so `isAwaited` sets it. */
  startedMs: number | undefined;
  /** The activity's time-outs, which `isAwaited` updates. An operator can change them. */
  timeouts: { startToCloseMs: number; scheduleToCloseMs: number };
  /** Whether the activity was asked to stop, by a cancellation or a pause. `isAwaited` updates this too. */
  shouldStop = false;

  constructor(readonly context: Context) {
    this.info = context.info;
    const { namespace } = this.info;
    const runId = this.info.workflowExecution?.runId ?? this.info.activityRunId;
    if (!namespace || !runId) {
      throw new UsageError("the activity's info lacks its namespace or its run id; use Temporal's SDK 1.28 or later");
    }
    this.namespace = namespace;
    this.runId = runId;
    const { startToCloseTimeoutMs, scheduleToCloseTimeoutMs } = this.info;
    this.timeouts = timeoutsOf(startToCloseTimeoutMs, scheduleToCloseTimeoutMs);
  }

  /** A reset returns Temporal's count to 1, but the attempt after it is scheduled later than the first. */
  get isFirst(): boolean {
    const { attempt, currentAttemptScheduledTimestampMs: attemptMs, scheduledTimestampMs: firstMs } = this.info;
    return attempt === 1 && attemptMs === firstMs;
  }

  /** The attempt's start by the server's clock if that is known, or else a time before its start. */
  get earliestStartMs(): number {
    const { currentAttemptScheduledTimestampMs: attemptMs, scheduledTimestampMs: firstMs } = this.info;
    return this.startedMs ?? Math.max(attemptMs, firstMs);
  }

  /** Learns the start time of a retry, which its number needs. Returns false if Temporal no longer waits for it. */
  async begin(): Promise<boolean> {
    return this.isFirst || (await this.isAwaited()) !== false;
  }

  /** The attempt within the activity's own task. Call `begin` first. */
  activityAttempt(): TaskAttempt {
    const firstMs = this.info.scheduledTimestampMs;
    // A workflow run can reuse an activity id. The scheduled time distinguishes activities with the same id.
    const task = taskName('temporal', this.namespace, this.runId, this.info.activityId, String(firstMs));
    return checkAttempt({ task, attempt: this.#numberSince(firstMs) });
  }

  /** The attempt within the task that all runs of the workflow id share for `scope`. Call `begin` first. */
  runAttempt(scope: string): TaskAttempt {
    const workflowId = this.info.workflowExecution?.workflowId;
    if (!workflowId) throw new UsageError('only withWorkflowGrant() may schedule this activity');
    const task = taskName('temporal-run', this.namespace, workflowId, scope);
    return checkAttempt({ task, attempt: this.#numberSince(0) });
  }

  /** Asks Temporal whether it still waits for this attempt. Returns undefined if Temporal does not answer. */
  async isAwaited(): Promise<boolean | undefined> {
    const pending = await this.#pendingActivities();
    if (!pending) return undefined;
    const own = pending.find(({ activityId }) => activityId === this.info.activityId);
    const startedMs = msOf(own?.lastStartedTime);
    if (!own || IDLE_STATES.includes(own.state ?? 0) || startedMs === undefined) return false;
    // Prefer the start time to the count, which a reset changes while the attempt runs.
    if (this.startedMs === undefined && this.#mayBe(own)) this.startedMs = startedMs;
    if (startedMs !== this.startedMs) return false;
    this.shouldStop = Number(own.state) !== STARTED;
    const options = own.activityOptions;
    if (options) this.timeouts = timeoutsOf(msOf(options.startToCloseTimeout), msOf(options.scheduleToCloseTimeout));
    return true;
  }

  /** Whether Temporal may have timed this attempt out. This is the fallback for when Temporal does not answer. */
  mayHaveTimedOut(): boolean {
    // The age by the wall clock also includes any pause of the worker before the activity began.
    const ageMs = Math.max(nowMs() - this.arrivedMs, wallMs() - this.earliestStartMs);
    return ageMs >= Math.min(this.timeouts.startToCloseMs, limitOf(this.info.heartbeatTimeoutMs));
  }

  /** Makes calls with the worker's client. They time out, and the activity's cancellation does not abort them. */
  async callTemporal<T>(limitMs: number, work: (client: Context['client']) => Promise<T>): Promise<T> {
    const { client } = this.context;
    const answer = outsideActivity(() => client.withDeadline(Date.now() + limitMs, () => work(client)));
    // The SDK applies the deadline to each of its own retries, so it does not bound the call.
    const late = pause(limitMs, { event: answer }).then(() => Promise.reject(new Unavailable('Temporal is silent')));
    return Promise.race([answer, late]);
  }

  #numberSince(originMs: number): number {
    const { attempt: count, currentAttemptScheduledTimestampMs: attemptMs } = this.info;
    // The scheduled time of a retry can be lower than its predecessor's, so it is only a fallback. The worker's own
    // clock is no substitute: it could give this attempt a higher number than the next retry.
    const serverMs = this.isFirst ? attemptMs : (this.startedMs ?? attemptMs);
    if (serverMs < SCHEDULED_MS_MIN) {
      throw new Unavailable(
        'Temporal has dated this attempt to 1970 and did not report its start time, so it cannot be ordered and was ' +
          'not run; the next retry will run',
      );
    }
    return Math.max(serverMs - originMs, 0) * COUNTS + Math.min(count, COUNTS - 1);
  }

  /**
   * Whether the running attempt can be this one. A later attempt has a higher count, or a later scheduled time after
   * a reset. A lower count alone proves nothing, because a reset lowers the count of the running attempt.
   */
  #mayBe({ attempt, scheduledTime }: Pending): boolean {
    const ownMs = this.info.currentAttemptScheduledTimestampMs;
    return (attempt ?? 0) <= this.info.attempt && (msOf(scheduledTime) ?? ownMs) === ownMs;
  }

  async #pendingActivities(): Promise<Pending[] | undefined> {
    const execution = this.info.workflowExecution;
    try {
      if (!execution) return await this.#pendingAlone();
      const request = { namespace: this.namespace, execution };
      const run = await this.callTemporal(ASK_MS, (own) => own.workflowService.describeWorkflowExecution(request));
      // A closed run still lists its activities.
      return [RUNNING, PAUSED].includes(run.workflowExecutionInfo?.status ?? RUNNING) ? run.pendingActivities : [];
    } catch (error) {
      // An activity may have no client, as in Temporal's mock environment. That counts as no answer too.
      return (Object(error) as { code?: unknown }).code === NOT_FOUND ? [] : undefined;
    }
  }

  /** Describes a standalone activity in the form of a workflow's. */
  async #pendingAlone(): Promise<Pending[]> {
    const request = { namespace: this.namespace, activityId: this.info.activityId, runId: this.runId };
    const { info } = await this.callTemporal(ASK_MS, (own) => own.workflowService.describeActivityExecution(request));
    if (!info || Number(info.status) !== RUNNING) return [];
    const { activityId, runState: state, attempt, lastStartedTime, startToCloseTimeout, scheduleToCloseTimeout } = info;
    const activityOptions = { startToCloseTimeout, scheduleToCloseTimeout };
    return [{ activityId, state, attempt, lastStartedTime, activityOptions }];
  }
}

function timeoutsOf(startToCloseMs: number | undefined, scheduleToCloseMs: number | undefined) {
  return { startToCloseMs: limitOf(startToCloseMs), scheduleToCloseMs: limitOf(scheduleToCloseMs) };
}

/** A time-out of 0 means none. */
export function limitOf(ms = 0): number {
  return ms > 0 ? ms : Infinity;
}

function msOf(time: Pending['lastStartedTime']): number | undefined {
  return time ? Number(time.seconds ?? 0) * 1000 + Math.floor((time.nanos ?? 0) / 1e6) : undefined;
}
