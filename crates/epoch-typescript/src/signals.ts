// Helpers for abort signals.

/**
 * Makes every read of `signal` call `poll` first. Code then sees a loss even if it has not yielded to the event
 * loop since the loss.
 */
export function polling(signal: AbortSignal, poll: () => unknown): AbortSignal {
  for (const name of ['aborted', 'reason', 'throwIfAborted']) {
    const get = (): unknown => {
      poll();
      return Reflect.get(Object.getPrototypeOf(signal) as object, name, signal);
    };
    Object.defineProperty(signal, name, { get, configurable: true });
  }
  return signal;
}

/** Calls `action` when `signal` aborts, and returns a function that stops listening. */
export function onAbort(signal: AbortSignal, action: () => void): () => void {
  signal.addEventListener('abort', action);
  return () => signal.removeEventListener('abort', action);
}

/** Runs `work`, but rejects with the signal's reason as soon as `signal` aborts, even if `work` hangs. */
export async function unlessAborted<T>(signal: AbortSignal | undefined, work: () => T | Promise<T>): Promise<T> {
  if (!signal) return work();
  signal.throwIfAborted();
  const aborted = Promise.withResolvers<never>();
  const stopListening = onAbort(signal, () => aborted.reject(signal.reason));
  try {
    return await Promise.race([aborted.promise, Promise.try(work)]);
  } finally {
    stopListening();
  }
}
