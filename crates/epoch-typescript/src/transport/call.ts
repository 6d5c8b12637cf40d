// Makes one call to the cluster. It tries one node after another, always with the same ids, until the call's
// deadline.
//
// A try that has timed out stays open, and its answer is still accepted. So the call succeeds even if the
// cluster is slower than the time-out of one try.

import { nowMs, pause } from '../clock.js';
import { type Answer, type Failure, NO_NAME_SERVER, type Outcome, tryOnce, unavailable } from './try.js';
import type { Call, Pool } from './pool.js';
import { isLookingUp } from './resolver.js';

export const TRY_MS = 2000;
/**
 * A waiting acquire is resent this often, so that no proxy or `fetch` times it out. If its node freezes, the
 * request reaches another node within the 10 s for which the cluster keeps its position in the queue.
 */
const WAIT_REPEAT_MS = 4000;
/**
 * A process with over 1,000 calls resends each less often, so that it sends at most 250 repeats a second. Its waits
 * may then lose their positions behind a frozen node. The longest interval is below proxies' usual time-outs.
 */
const REPEAT_MS_PER_CALL = 4;
const WAIT_REPEAT_MS_MAX = 40_000;
/** The longest wait that a node accepts. Each repeat restarts the wait's timer, so a call can wait longer. */
const WAIT_MS_MAX = 86_400_000;
const OPEN_TRIES_MAX = 4;
const OPEN_WAITS_MAX = 2;
/** The pause between tries grows slowly, because an election takes under a second. Jitter at most doubles it. */
const PAUSE_MS_MIN = 20;
const PAUSE_MS_MAX = 100;
/** Each concurrent call adds 1 ms to the pause, up to this limit, to reduce the load on a leaderless cluster. */
const CROWD_MS_MAX = 250;
/**
 * If a timer fires more than this late, the event loop was blocked. That time does not count against the deadline.
 */
const BLOCKED_MS = 250;

export interface Limits {
  deadlineMs: number;
  /** How long a node may keep the call waiting for a scope. The call's total time limit is this plus `deadlineMs`. */
  waitMs?: number;
  /** How long the first try may take before the next node is tried too. `retryMs` is that time for later tries. */
  tryMs?: number;
  retryMs?: number;
  signal?: AbortSignal;
}

export async function call<T>(pool: Pool, request: Call, limits: Limits): Promise<Answer<T>> {
  const running = new RunningCall<T>(pool, request, limits);
  pool.calls++;
  try {
    return await running.run();
  } finally {
    pool.calls--;
    running.stop();
  }
}

class RunningCall<T> {
  readonly #failures = new Map<string, Failure>();
  readonly #open = new Set<AbortController>();
  readonly #waitEndMs: number;
  #endMs: number;
  #final: Exclude<Outcome<T>, Failure> | undefined;
  #wake: (() => void) | undefined;

  constructor(
    private readonly pool: Pool,
    private readonly request: Call,
    private readonly limits: Limits,
  ) {
    this.#waitEndMs = nowMs() + (limits.waitMs ?? 0);
    this.#endMs = this.#waitEndMs + limits.deadlineMs;
  }

  async run(): Promise<Answer<T>> {
    const { pool, limits } = this;
    let origin = pool.preferred;
    let tryMs = limits.tryMs ?? TRY_MS;
    for (let count = 0; ; count++) {
      limits.signal?.throwIfAborted();
      const leftMs = Math.max(0, Math.ceil(this.#waitEndMs - nowMs()));
      const startMs = nowMs();
      const latest = this.#start(origin, leftMs);
      // Even if an earlier try was refused, the latest try may still succeed, so wait for its answer.
      const isOver = () => !this.#open.has(latest) || (this.#final !== undefined && 'body' in this.#final);
      await this.#until(isOver, Math.min(leftMs + tryMs, WAIT_REPEAT_MS));
      // The number of calls is read only now, because the first waits of a crowd began alone.
      const laterMs = Math.min(pool.calls * REPEAT_MS_PER_CALL, WAIT_REPEAT_MS_MAX) - WAIT_REPEAT_MS;
      await this.#until(isOver, Math.min(laterMs, this.#waitEndMs - nowMs()));
      const isOverdue = !isOver() && nowMs() > this.#waitEndMs;
      // A node that answers other calls is only busy. Faster retries through its followers would overload it.
      const isBusy = isOverdue && pool.hasAnsweredSince(origin, nowMs() - tryMs / 2);
      if (isOverdue && !this.#failures.has(origin)) this.#failures.set(origin, { cause: 'no answer in time' });
      if (isOverdue && !isBusy) pool.failed(origin, false);
      const isBroken = latest.signal.aborted && !this.#failures.get(origin)?.reason;
      if (isBroken || (isOverdue && !isBusy)) pool.closeIdle(origin, startMs);
      // If the address answers other calls quickly, it is not slow: it is a load balancer that sent this try to a
      // frozen node. In that case, use the shorter time-out for the next try.
      const isSlow = isBusy && pool.latencyMs > (limits.retryMs ?? 0) / 2;
      tryMs = (isSlow ? limits.tryMs : limits.retryMs) ?? TRY_MS;
      const pauseMs = Math.min(PAUSE_MS_MIN * 1.05 ** count, PAUSE_MS_MAX) * (1 + Math.random());
      await this.#until(() => this.#final !== undefined, pauseMs + Math.min(pool.calls, CROWD_MS_MAX));
      if (this.#final && 'body' in this.#final) return this.#final;
      if (this.#final) throw this.#final.refusal;
      const isAstray = pool.route.origins.every((each) => this.#failures.get(each)?.reason === 'WRONG_CLUSTER');
      if (isAstray || nowMs() >= this.#endMs) throw this.#unavailable();
      origin = (pool.preferred === origin && !isBusy) || leftMs > 0 ? pool.next(origin) : pool.preferred;
    }
  }

  stop(): void {
    for (const open of this.#open) open.abort();
  }

  #unavailable(): Error {
    for (const origin of this.#failures.keys()) {
      if (isLookingUp(this.pool.route, origin)) this.#failures.set(origin, { cause: NO_NAME_SERVER });
    }
    return unavailable(this.#failures);
  }

  #start(origin: string, waitMs: number): AbortController {
    const { pool, request } = this;
    const [oldest] = this.#open;
    if (this.#open.size >= (waitMs > 0 ? OPEN_WAITS_MAX : OPEN_TRIES_MAX)) oldest?.abort();
    const open = new AbortController();
    this.#open.add(open);
    const body = waitMs > 0 ? { ...request.body, wait: `${Math.min(waitMs, WAIT_MS_MAX)}ms` } : request.body;
    void tryOnce<T>(pool, origin, { ...request, body }, open.signal).then((outcome) => {
      const isLatest = [...this.#open].pop() === open;
      this.#open.delete(open);
      if (open.signal.aborted) return;
      if ('body' in outcome) this.#final = outcome;
      else if ('refusal' in outcome) this.#final ??= outcome;
      else {
        open.abort();
        this.#failures.set(origin, outcome);
        if (isLatest) pool.failed(origin, !outcome.reason || outcome.reason === 'WRONG_CLUSTER');
      }
      this.#wake?.();
    });
    return open;
  }

  /** Waits until `isDone`, at most for `ms`, and not beyond the deadline. */
  async #until(isDone: () => boolean, ms: number): Promise<void> {
    const { signal } = this.limits;
    const dueMs = Math.min(nowMs() + ms, this.#endMs);
    while (!isDone() && nowMs() < dueMs) {
      const event = new Promise<void>((wake) => (this.#wake = wake));
      // Once the deadline is running, sleep in short steps, to measure how long the event loop is blocked.
      const wakeMs = Math.min(dueMs, Math.max(nowMs(), this.#waitEndMs) + BLOCKED_MS);
      await pause(wakeMs - nowMs(), { event, signal, isBackground: this.pool.isBackground });
      signal?.throwIfAborted();
      const lateMs = nowMs() - Math.max(wakeMs, this.#waitEndMs);
      if (lateMs > BLOCKED_MS) this.#endMs += lateMs;
    }
  }
}
