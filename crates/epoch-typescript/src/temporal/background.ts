// Runs an activity in the background, and completes it through Temporal's client.
//
// A waiting activity would occupy one of the worker's slots. With more waiters than slots, the holder's steps could
// not run, and nobody would get the scope.

import { pause } from '../clock.js';
import { Unavailable } from '../errors.js';
import type { Execution } from './execution.js';

/** A quarter of the heartbeat time-out in `../workflow/block.ts`. */
const HEARTBEAT_MS = 5000;
/** How long a report may take. If it is lost, the heartbeat time-out leads to a retry. */
const REPORT_MS = 10_000;
/** The errors with which a heartbeat says that Temporal wants the attempt to end. */
const ENDINGS = ['ActivityCancelledError', 'ActivityNotFoundError', 'ActivityResetError', 'ActivityPausedError'];

export class BackgroundActivity {
  readonly #stopped = new AbortController();
  /** Aborts when Temporal no longer wants the result, or the worker stops. */
  readonly signal: AbortSignal = this.#stopped.signal;

  constructor(readonly execution: Execution) {}

  /** Runs `work` with heartbeats, and reports its outcome. It never rejects. */
  async run(work: () => Promise<unknown>): Promise<void> {
    const { info, namespace, context } = this.execution;
    const done = new AbortController();
    void this.#heartbeatUntil(done.signal);
    const [outcome] = await Promise.allSettled([work()]);
    done.abort();
    const { activityId, taskToken } = info;
    const workflowId = info.workflowExecution?.workflowId;
    // A payload codec may choose its key by this context, as it does for the worker's own reports.
    const serializationContext = { type: 'activity', namespace, workflowId, activityId, isLocal: false } as const;
    const options = { serializationContext };
    const error: unknown = outcome.status === 'rejected' ? outcome.reason : undefined;
    const ending = this.signal.aborted ? nameOf(this.signal.reason) : undefined;
    if (outcome.status === 'rejected' && !ending) context.log.warn(`epochd: ${String(error)}`);
    try {
      await this.execution.callTemporal(REPORT_MS, ({ activity }) => {
        if (outcome.status === 'fulfilled') return activity.complete(taskToken, outcome.value, options);
        if (ending === 'ActivityCancelledError') return activity.reportCancellation(taskToken, undefined, options);
        return activity.fail(taskToken, error, options);
      });
    } catch (failure) {
      // Keep the grant. The SDK repeats a call whose answer was lost, so even "not found" can follow a success.
      if (nameOf(failure) !== 'ActivityNotFoundError') context.log.warn(`epochd: no report: ${String(failure)}`);
    }
  }

  /** Sends a heartbeat, and aborts `signal` if Temporal wants the attempt to end. It never rejects. */
  async heartbeat(): Promise<void> {
    const { taskToken } = this.execution.info;
    try {
      await this.execution.callTemporal(HEARTBEAT_MS, ({ activity }) => activity.heartbeat(taskToken));
    } catch (error) {
      if (ENDINGS.includes(nameOf(error))) this.#stopped.abort(error);
    }
  }

  /** Fails the attempt, so that another worker continues without waiting for the heartbeat time-out. */
  handOver(): void {
    this.#stopped.abort(new Unavailable('the worker has stopped while it waited for the scope; a retry continues'));
  }

  async #heartbeatUntil(done: AbortSignal): Promise<void> {
    for (;;) {
      await pause(HEARTBEAT_MS, { signal: done, isBackground: true });
      if (done.aborted) return;
      await this.heartbeat();
    }
  }
}

/** Errors are matched by name, so that the package need not import @temporalio/client. */
function nameOf(error: unknown): string {
  return (Object(error) as Partial<Error>).name ?? '';
}
