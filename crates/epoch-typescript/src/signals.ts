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

const listening = new WeakMap<AbortSignal, { actions: Set<() => void>; listener: () => void }>();

/**
 * Calls `action` when `signal` aborts, and returns a function that stops listening. All actions of a signal share
 * one listener, because Node.js warns of a leak when a signal gets more than ten.
 */
export function onAbort(signal: AbortSignal, action: () => void): () => void {
  const known = listening.get(signal);
  const actions = known?.actions ?? new Set<() => void>();
  const listener = known?.listener ?? (() => actions.forEach((each) => each()));
  listening.set(signal, { actions, listener });
  actions.add(action);
  signal.addEventListener('abort', listener);
  return () => {
    actions.delete(action);
    if (actions.size === 0) signal.removeEventListener('abort', listener);
  };
}

/** Runs `work`, but rejects with the signal's reason as soon as `signal` aborts, even if `work` hangs. */
export async function unlessAborted<T>(signal: AbortSignal | undefined, work: () => T | Promise<T>): Promise<T> {
  if (!signal) return work();
  signal.throwIfAborted();
  let stopListening = (): void => undefined;
  const aborted = new Promise<never>((_, reject) => {
    stopListening = onAbort(signal, () => reject(signal.reason as Error));
  });
  try {
    return await Promise.race([aborted, (async () => work())()]);
  } finally {
    stopListening();
  }
}
