// The lease clock and the package's timers. Users' fake timers reach neither, even if they were
// switched on before this module was loaded.

import os from 'node:os';
import { performance } from 'node:perf_hooks';
import process from 'node:process';
import timers from 'node:timers';
import promised from 'node:timers/promises';
import vm from 'node:vm';
import { UsageError } from './errors.js';

const { setTimeout, clearTimeout } = timers;
/** The fake of Sinon, Jest and Vitest has a `clock`. That of node:test is a bound method. */
const areTimersFake = 'clock' in setTimeout || setTimeout.name.startsWith('bound ');
const dateNow = Date.now;
export const wallMs = String(dateNow).includes('[native code]')
  ? dateNow
  : (vm.runInNewContext('Date.now') as () => number);

/** Fakes are set on the object, and leave the method of its class alone. */
function ownerOf<T extends object>(object: T, method: keyof T): T {
  const prototype = Object.getPrototypeOf(object) as T;
  return method in prototype ? prototype : object;
}

/** The wall clock may move this far against the monotonic one before the uptime is read. */
const JUMP_MS_MIN = 20;

/**
 * Monotonic milliseconds that count a suspend. A suspend shows as a jump of the wall clock. So does
 * a correction of that clock, but only a suspend moves the machine's uptime, which is slow to read.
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
      // Some runtimes give whole seconds.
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
    // Without the permission, each jump ahead counts as a suspend.
    return wallMs();
  }
}

/** Each thread has its own zero. */
export const nowMs = leaseClock(ownerOf(performance, 'now').now.bind(performance), wallMs, uptimeMs);

/** Returns the function that cancels it. A timer in the background does not keep the process running. */
export function after(ms: number, action: () => void, isBackground = false): () => void {
  const delayMs = Math.max(0, Math.ceil(ms));
  if (areTimersFake) return afterByScheduler(delayMs, action, isBackground);
  const timer = setTimeout(action, delayMs);
  if (isBackground) timer.unref();
  return () => clearTimeout(timer);
}

/** Each cancel makes an error with its stack, so this is only for tests. */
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

/** Node's own sockets and pipes stand still under a fake `process.nextTick`. */
export function requireRealTicks(): void {
  // Jest fakes it only on a copy of `process`, which Node does not use.
  const { nextTick } = process as { nextTick: object };
  if ('clock' in nextTick && vm.runInThisContext("'clock' in process.nextTick")) {
    throw new UsageError(
      "fake timers have replaced process.nextTick, without which Node's sockets stand still; " +
        "leave it real, for example with toFake: ['setTimeout', 'clearTimeout', 'Date']",
    );
  }
}

/** Waits until `event` settles or `signal` aborts, at most for `ms`. It never rejects. */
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
