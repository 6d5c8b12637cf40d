// The lease clock and the package's timers. Users' fake timers reach neither.

import os from 'node:os';
import { performance } from 'node:perf_hooks';
import timers from 'node:timers';

const { setTimeout, clearTimeout } = timers;
export const wallMs: () => number = Date.now.bind(Date);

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
export const nowMs = leaseClock(performance.now.bind(performance), wallMs, uptimeMs);

/** Returns the function that cancels it. A timer in the background does not keep the process running. */
export function after(ms: number, action: () => void, isBackground = false): () => void {
  const timer = setTimeout(action, Math.max(0, Math.ceil(ms)));
  if (isBackground) timer.unref();
  return () => clearTimeout(timer);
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
