// Finds out whether a higher attempt has begun. This takes a separate call, because the holder of a replaced
// session is told only that the session has expired.

import type { Cluster } from '../cluster.js';
import { AttemptReplaced, EpochError, Refused } from '../errors.js';
import { describeAttempt, type TaskAttempt } from './task.js';

/** The look-up's deadline, which outlasts a leader election. An outage delays the job's outcome by this long. */
export const ASK_MS = 3000;

/** Returns the task's highest attempt, or 0 if the cluster knows none. The read is linearizable. */
export async function highestAttempt(cluster: Cluster, task: string): Promise<number> {
  const request = { method: 'GET', path: `/v1/task?task=${encodeURIComponent(task)}` } as const;
  const { body } = await cluster.call<{ attempt: number }>(request, { deadlineMs: ASK_MS });
  return body.attempt;
}

export function replacementOf(own: TaskAttempt, replacedBy: number, cause?: unknown): AttemptReplaced {
  const message = `${describeAttempt(own)} was replaced by attempt ${replacedBy}; stop, and leave the job to that one`;
  return replacementFor({ message, detail: { ...own, reason: 'ATTEMPT_REPLACED', replaced_by: replacedBy } }, cause);
}

/** Builds an `AttemptReplaced`. It keeps the refused write's details from `cause`, so a handler can save the work. */
export function replacementFor(own: Pick<EpochError, 'message' | 'detail'>, cause: unknown): AttemptReplaced {
  const { message } = own;
  const known = cause instanceof EpochError ? cause.detail : {};
  const detail = { ...known, ...own.detail, message };
  const error = new AttemptReplaced(message, detail, cause === undefined ? undefined : { cause });
  if (!(cause instanceof Refused)) return error;
  return Object.assign(error, { recorded: cause.recorded, intent: cause.intent, payload: cause.payload });
}
