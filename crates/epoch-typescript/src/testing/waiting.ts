// Waiting by the real clock.

import { after, nowMs, pause } from '../clock.js';

/** A step that takes longer than this has hung. No step comes near it, even on a loaded machine. */
export const PATIENCE_MS = 60_000;
const POLL_MS = 10;

/** Returns the step's result, or undefined if the step hangs. The timer keeps the process alive until then. */
export async function patiently<T>(step: Promise<T>): Promise<T | undefined> {
  const hung = Promise.withResolvers<undefined>();
  const cancel = after(PATIENCE_MS, () => hung.resolve(undefined));
  return Promise.race([step, hung.promise]).finally(cancel);
}

/** Returns whether the condition became true in time. */
export async function until(condition: () => boolean | Promise<boolean>, timeoutMs = PATIENCE_MS): Promise<boolean> {
  const deadlineMs = nowMs() + timeoutMs;
  while (!(await condition())) {
    if (nowMs() >= deadlineMs) return false;
    await pause(POLL_MS);
  }
  return true;
}
