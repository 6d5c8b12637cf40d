// Waiting by the real clock, which a test's fake timers replace only after this module has loaded.

const { setTimeout, clearTimeout } = globalThis;

/** Far more than any step takes on a loaded machine: what has not happened by then has hung. */
export const PATIENCE_MS = 60_000;
const POLL_MS = 10;

/** The step's result, or undefined if it hangs. Meanwhile the timer keeps the process alive. */
export async function patiently<T>(step: Promise<T>): Promise<T | undefined> {
  let timer;
  try {
    const hung = new Promise<undefined>((done) => (timer = setTimeout(done, PATIENCE_MS, undefined)));
    return await Promise.race([step, hung]);
  } finally {
    clearTimeout(timer);
  }
}

/** Returns whether the condition became true in time. */
export async function until(condition: () => boolean | Promise<boolean>, timeoutMs = PATIENCE_MS): Promise<boolean> {
  const deadline = { hasPassed: false };
  const timer = setTimeout(() => (deadline.hasPassed = true), timeoutMs);
  try {
    while (!(await condition())) {
      if (deadline.hasPassed) return false;
      await new Promise((done) => setTimeout(done, POLL_MS));
    }
    return true;
  } finally {
    clearTimeout(timer);
  }
}
