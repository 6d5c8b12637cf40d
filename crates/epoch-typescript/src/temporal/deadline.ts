// Gives an activity's attempt up when Temporal has: at its deadline, or at its cancellation.
//
// The deadline counts from the attempt's arrival on the lease clock, so it is never earlier than the server's. But an
// operator can raise a time-out, a reset restarts one, and a task can wait in a paused worker's socket. The worker
// hears of none of these, so it asks Temporal whenever the attempt seems to be due. The Python package's
// `temporal/_deadline_watch.py` has the same schedule.
//
// Invariant: only an answer moves the deadline. So without one, as in a blocked event loop or a paused process, the
// attempt is still given up.

import type { Deadline } from '../attempts/delivery.js';
import { after, nowMs, wallMs } from '../clock.js';
import { GIVEN_UP, GrantLost } from '../errors.js';
import { onAbort, polling } from '../signals.js';
import { ASK_MS, type Execution, limitOf } from './execution.js';

/**
 * If the wall clock puts the deadline this much earlier than the lease clock does, the attempt may have arrived late.
 * But the wall clock may be wrong, so it only causes a question.
 */
const LATE_MS = 1000;
/** The bounds of the pause between two questions about an attempt that seems overdue. */
const PAUSE_MS_MIN = 500;
const PAUSE_MS_MAX = 10_000;
/** A longer timer would overflow. */
const TIMER_MS_MAX = 86_400_000;
const OVERDUE = 'its time-out has passed';

export class ActivityDeadline implements Deadline {
  readonly signal: AbortSignal;
  /** Whether the attempt was given up because the SDK reported its cancellation. */
  isCancelled = false;
  readonly #givenUp = new AbortController();
  /** The deadline on the lease clock. */
  #endMs: number;
  /** The SDK cancels an attempt soon after this time, even if the time-out was raised. Then only answers count. */
  readonly #sdkEndMs: number;
  #isStopped = false;
  #cancelTimer: (() => void) | undefined;

  constructor(private readonly execution: Execution) {
    this.#endMs = execution.arrivedMs + this.#allowedMs();
    this.#sdkEndMs = execution.arrivedMs + limitOf(execution.info.startToCloseTimeoutMs);
    // Reading `aborted` from within the poll would call the poll again.
    let isOverdue = false;
    this.signal = polling(this.#givenUp.signal, () => {
      if (isOverdue || nowMs() < this.#endMs) return;
      isOverdue = true;
      this.#giveUp(OVERDUE);
    });
  }

  /** Watches the attempt until `stop`. Resolves after the first question, if the attempt seems overdue already. */
  async start(): Promise<void> {
    if (this.#allowedMs() <= this.#lateMs()) await this.#ask();
    else this.#wait(this.#nextQuestionMs());
    const { cancellationSignal } = this.execution.context;
    if (cancellationSignal.aborted) this.#cancel();
    else onAbort(cancellationSignal, () => this.#cancel());
  }

  stop(): void {
    this.#isStopped = true;
    this.#cancelTimer?.();
  }

  async #ask(): Promise<void> {
    const isAwaited = await this.execution.isAwaited();
    if (this.#isStopped) return;
    const dueMs = this.execution.arrivedMs + this.#allowedMs();
    if (isAwaited === false) {
      this.#giveUp(nowMs() < dueMs ? 'Temporal no longer waits for it' : OVERDUE);
    } else if (this.execution.shouldStop && nowMs() >= this.#sdkEndMs) {
      this.#giveUp('it was cancelled');
    } else {
      const questionMs = this.#nextQuestionMs();
      // Temporal may still wait at the next question, so keep the grants until its answer.
      if (isAwaited) this.#endMs = Math.max(dueMs, questionMs + ASK_MS);
      this.#wait(questionMs);
    }
  }

  #wait(questionMs: number): void {
    if (this.signal.aborted) return;
    const wake = () => (nowMs() < questionMs || this.signal.aborted ? this.#wait(questionMs) : void this.#ask());
    this.#cancelTimer = after(Math.min(Math.min(questionMs, this.#endMs) - nowMs(), TIMER_MS_MAX), wake, true);
  }

  /** Returns the time of the next question, on the lease clock. */
  #nextQuestionMs(): number {
    const { arrivedMs } = this.execution;
    const [ageMs, allowedMs] = [nowMs() - arrivedMs, this.#allowedMs()];
    // The question before the deadline is answered in time to move it.
    const aheadMs = allowedMs - Math.min(ASK_MS, allowedMs / 2);
    const byWallClockMs = allowedMs - this.#lateMs();
    const ages = [byWallClockMs, aheadMs, allowedMs].filter((dueMs) => dueMs > ageMs);
    // Once the SDK has cancelled an attempt, it reports no later cancellation or terminate.
    ages.push(Math.max(this.#sdkEndMs - arrivedMs, ageMs + PAUSE_MS_MAX));
    if (ageMs >= byWallClockMs) {
      const overdueMs = ageMs - Math.max(ageMs >= allowedMs ? allowedMs : byWallClockMs, 0);
      ages.push(ageMs + Math.min(Math.max(overdueMs, PAUSE_MS_MIN), PAUSE_MS_MAX));
    }
    return arrivedMs + Math.min(...ages);
  }

  /** How long the attempt may run from its start, by the latest time-outs that this worker knows. */
  #allowedMs(): number {
    const { info, earliestStartMs, timeouts } = this.execution;
    // A workflow's reset restarts the schedule-to-close time-out, but keeps the first scheduled time. So for a retry
    // after a reset, the result is too low.
    const sinceMs = Math.max(info.scheduledTimestampMs, info.attempt > 1 ? 0 : info.currentAttemptScheduledTimestampMs);
    return Math.min(timeouts.startToCloseMs, sinceMs + timeouts.scheduleToCloseMs - earliestStartMs);
  }

  /** How long after its start the attempt has arrived, by the wall clock, or 0 if that is not long. */
  #lateMs(): number {
    const { arrivedMs, earliestStartMs } = this.execution;
    const lateMs = wallMs() - earliestStartMs - (nowMs() - arrivedMs);
    return lateMs > LATE_MS ? lateMs : 0;
  }

  #cancel(): void {
    const { cancellationSignal } = this.execution.context;
    if (isShutdown(cancellationSignal) || this.signal.aborted || nowMs() >= this.#sdkEndMs) return;
    const { message } = Object(cancellationSignal.reason) as Partial<Error>;
    this.isCancelled = true;
    this.#giveUp(`it was cancelled (${message ?? 'by Temporal'})`);
  }

  #giveUp(cause: string): void {
    const { activityType, attempt } = this.execution.info;
    const message =
      `attempt ${attempt} of the activity ${activityType} is given up, because ${cause}; ` +
      'its grants have ended and it gets no new one, so stop';
    this.#givenUp.abort(new GrantLost(message, { reason: GIVEN_UP, cause }));
  }
}

/** A worker's shutdown cancels its activities too, but Temporal still waits for them, and they may finish. */
export function isShutdown(cancellation: AbortSignal): boolean {
  return (Object(cancellation.reason) as Partial<Error>).message === 'WORKER_SHUTDOWN';
}
