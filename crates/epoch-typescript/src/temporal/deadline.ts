// Gives an activity's attempt up when Temporal has: at its deadline, or at its cancellation.
//
// The deadline counts from the attempt's arrival on the lease clock, so it is never earlier than the server's. But a
// task can wait in a paused worker's socket before it arrives. Only the wall clock shows that, and the wall clock may
// be wrong. So the wall clock never gives an attempt up: it only decides when to ask Temporal.

import type { Deadline } from '../attempts/delivery.js';
import { after, nowMs, wallMs } from '../clock.js';
import { GIVEN_UP, GrantLost } from '../errors.js';
import { onAbort, polling } from '../signals.js';
import type { Execution } from './execution.js';

/** Temporal is asked only if the wall clock puts the deadline more than this before the lease clock's. */
const SLACK_MS = 1000;
/** A longer timer would overflow. */
const TIMER_MS_MAX = 86_400_000;

export class ActivityDeadline implements Deadline {
  readonly signal: AbortSignal;
  /** Whether the attempt was given up because the SDK reported its cancellation. */
  isCancelled = false;
  readonly #givenUp = new AbortController();
  /** The deadline on the lease clock. */
  readonly #endMs: number;
  /** The earliest time for the next question to Temporal, and the pause after that question, which doubles. */
  #askMs = -Infinity;
  #askPauseMs = SLACK_MS;
  #isStopped = false;
  #cancelTimer: (() => void) | undefined;

  constructor(private readonly execution: Execution) {
    this.#endMs = execution.arrivedMs + this.#serverEndMs() - execution.earliestStartMs;
    // Reading `aborted` from within the poll would call the poll again.
    let isOverdue = false;
    this.signal = polling(this.#givenUp.signal, () => {
      if (isOverdue || nowMs() < this.#endMs) return;
      isOverdue = true;
      this.#giveUp('its time-out has passed');
    });
    const { cancellationSignal } = execution.context;
    if (cancellationSignal.aborted) this.#cancel();
    else onAbort(cancellationSignal, () => this.#cancel());
  }

  leftMs(): number | undefined {
    return this.#endMs === Infinity ? undefined : Math.max(this.#endMs - nowMs(), 0);
  }

  /** Watches the deadline until `stop`. Resolves after the first question to Temporal, if that is due already. */
  async watch(): Promise<void> {
    if (this.#nextAskMs() <= nowMs()) {
      if ((await this.execution.isAwaited()) === false) this.#giveUp('Temporal no longer waits for it');
      this.#askMs = nowMs() + this.#askPauseMs;
      this.#askPauseMs *= 2;
    }
    if (this.#isStopped || this.signal.aborted) return;
    const delayMs = Math.min(this.#nextAskMs(), this.#endMs) - nowMs();
    this.#cancelTimer = after(Math.min(delayMs, TIMER_MS_MAX), () => void this.watch(), true);
  }

  stop(): void {
    this.#isStopped = true;
    this.#cancelTimer?.();
  }

  /** The deadline by the server's clock. It is too early while the attempt's start time is unknown. */
  #serverEndMs(): number {
    const { info, earliestStartMs } = this.execution;
    // A time-out of 0 means none.
    const limit = (ms: number) => (ms > 0 ? ms : Infinity);
    const attemptEndMs = earliestStartMs + limit(info.startToCloseTimeoutMs);
    // A workflow's reset restarts the schedule-to-close time-out, but keeps the first scheduled time.
    const sinceMs = Math.max(info.scheduledTimestampMs, info.attempt > 1 ? 0 : info.currentAttemptScheduledTimestampMs);
    return Math.min(attemptEndMs, sinceMs + limit(info.scheduleToCloseTimeoutMs));
  }

  #nextAskMs(): number {
    const askMs = Math.max(nowMs() + this.#serverEndMs() - wallMs(), this.#askMs);
    return askMs < this.#endMs - SLACK_MS ? askMs : Infinity;
  }

  #cancel(): void {
    const { cancellationSignal } = this.execution.context;
    if (isShutdown(cancellationSignal) || this.signal.aborted) return;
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
