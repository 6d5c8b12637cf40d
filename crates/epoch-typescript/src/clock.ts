// The lease clock and the package's timers. A user's fake timers affect neither of them, even if the fakes
// were installed before this module was loaded.

import os from 'node:os';
import { performance } from 'node:perf_hooks';
import process from 'node:process';
import timers from 'node:timers';
import promised from 'node:timers/promises';
import vm from 'node:vm';
import { UsageError } from './errors.js';

const { setTimeout, clearTimeout } = timers;
/** The fake `setTimeout` of Sinon, Jest and Vitest has a `clock` property. node:test's fake is a bound function. */
const areTimersFake = 'clock' in setTimeout || setTimeout.name.startsWith('bound ');
const dateNow = Date.now;
export const wallMs = String(dateNow).includes('[native code]')
  ? dateNow
  : (vm.runInNewContext('Date.now') as () => number);

/** Returns the object that has the real `method`. A fake is set on the instance, and leaves the prototype alone. */
function ownerOf<T extends object>(object: T, method: keyof T): T {
  const prototype = Object.getPrototypeOf(object) as T;
  return method in prototype ? prototype : object;
}

/** The uptime is read only when the wall clock moves more than this against the monotonic clock. */
const JUMP_MS_MIN = 20;

/**
 * Makes a monotonic clock, in milliseconds, that includes the time during which the machine was suspended.
 * Both a suspend and a clock correction make the wall clock jump, but only a suspend also moves the machine's
 * uptime. The uptime is slow to read, so it is read only after a jump.
 */
export function leaseClock(monotonic: () => number, wall: () => number, uptime: () => number): () => number {
  let suspendedMs = 0;
  let wallGap = wall() - monotonic();
  let uptimeGap = uptime() - monotonic();
  return () => {
    const jump = wall() - monotonic() - wallGap;
    if (Math.abs(jump) > JUMP_MS_MIN) {
      const up = uptime();
      const growth = up - monotonic() - uptimeGap;
      // Some runtimes report the uptime in whole seconds.
      const blur = JUMP_MS_MIN + (up % 1000 === 0 ? 1000 : 0);
      if (growth > blur) suspendedMs += Math.abs(jump - growth) <= blur ? jump : growth + blur;
      wallGap += jump;
      uptimeGap += growth;
    }
    return monotonic() + suspendedMs;
  };
}

function uptimeMs(): number {
  try {
    return os.uptime() * 1000;
  } catch {
    // If the runtime forbids reading the uptime, every forward jump of the wall clock counts as a suspend.
    return wallMs();
  }
}

/** The lease clock. Each thread's clock has its own origin, so times from two threads are not comparable. */
export const nowMs = leaseClock(ownerOf(performance, 'now').now.bind(performance), wallMs, uptimeMs);

/**
 * Runs `action` after `ms`, and returns a function that cancels the timer. A background timer does not keep
 * the process running.
 */
export function after(ms: number, action: () => void, isBackground = false): () => void {
  const delayMs = Math.max(0, Math.ceil(ms));
  if (areTimersFake) return afterByScheduler(delayMs, action, isBackground);
  const timer = setTimeout(action, delayMs);
  if (isBackground) timer.unref();
  return () => clearTimeout(timer);
}

/**
 * A timer that also works under fake timers. It is used only in that case, because cancelling it is slow: each
 * cancellation builds an error with a stack trace.
 */
function afterByScheduler(ms: number, action: () => void, isBackground: boolean): () => void {
  const { scheduler } = promised;
  const real = ownerOf(scheduler, 'wait');
  const cancelled = new AbortController();
  const options = { signal: cancelled.signal, ref: !isBackground };
  real.wait.call(scheduler, ms, options).then(
    () => (cancelled.signal.aborted ? undefined : action()),
    () => undefined,
  );
  return () => cancelled.abort();
}

/** Throws if `process.nextTick` is faked, because Node's own sockets and pipes then make no progress. */
export function requireRealTicks(): void {
  // Jest fakes `nextTick` only on a copy of `process`, which Node itself does not use.
  const { nextTick } = process as { nextTick: object };
  if ('clock' in nextTick && vm.runInThisContext("'clock' in process.nextTick")) {
    throw new UsageError(
      "fake timers have replaced process.nextTick, without which Node's sockets stand still; " +
        "leave it real, for example with toFake: ['setTimeout', 'clearTimeout', 'Date']",
    );
  }
}

/** Waits for `ms`, or until `event` settles or `signal` aborts. The promise never rejects. */
export function pause(
  ms: number,
  until: { event?: Promise<unknown>; signal?: AbortSignal; isBackground?: boolean } = {},
): Promise<void> {
  return new Promise((resolve) => {
    const end = () => {
      cancel();
      until.signal?.removeEventListener('abort', end);
      resolve();
    };
    const cancel = after(ms, end, until.isBackground);
    until.event?.then(end, end);
    until.signal?.addEventListener('abort', end);
    if (until.signal?.aborted) end();
  });
}
