// Decides when the trust bundles are fetched. One fetch runs at a time, and only a caller that waits for a fetch keeps
// the process running.

import { after, nowMs, pause } from '../clock.js';

/** The shortest time between two fetches on demand. It keeps made-up keys from putting load on the cluster. */
const DEMAND_INTERVAL_MS = 30_000;
/** A fetch that begins this much too late shows that the process was frozen, as in a serverless runtime. */
const LATE_MS = 1000;
/** During a fetch, a timer with this interval shows that the process runs. */
const TICK_MS = 500;
/** The longest time for which a caller waits for a fetch. */
const WAIT_MS_MAX = 10_000;

/** Fetches once, and resolves to the pause before the next fetch, in milliseconds. It must not reject. */
type Fetch = (isOnDemand: boolean) => Promise<number>;

export class Schedule {
  readonly #fetch: Fetch;
  #running: Promise<void> | undefined;
  /** Whether the running fetch is the first one, or is late. The trust may then be of any age. */
  #isCatchingUp = false;
  /** When the next fetch must begin, or during a fetch, when the next tick must come. */
  #dueMs = -Infinity;
  #demanded: { atMs: number; fetch: Promise<void> } | undefined;
  #cancelTimer: (() => void) | undefined;
  #isStopped = false;

  /** The first fetch begins after the caller's constructor has finished. */
  constructor(fetch: Fetch) {
    this.#fetch = fetch;
    this.#cancelTimer = after(0, () => void this.#begin(false), true);
  }

  /** Waits for the first fetch, or for the one after a freeze, whether or not it succeeds. */
  async caughtUp(): Promise<void> {
    if (this.#isLate()) {
      this.#isCatchingUp = true;
      void this.#begin(false);
    }
    if (this.#running && this.#isCatchingUp) await pause(WAIT_MS_MAX, { event: this.#running });
  }

  /** Waits for a fetch that begins after this call. Within the interval, it waits for the last such fetch instead. */
  async demand(): Promise<void> {
    if (!this.#demanded || nowMs() >= this.#demanded.atMs + DEMAND_INTERVAL_MS) {
      const fetch = Promise.resolve(this.#running).then(() => this.#begin(true));
      this.#demanded = { atMs: nowMs(), fetch };
    }
    await pause(WAIT_MS_MAX, { event: this.#demanded.fetch });
  }

  stop(): void {
    this.#isStopped = true;
    this.#cancelTimer?.();
  }

  #isLate(): boolean {
    return nowMs() > this.#dueMs + LATE_MS;
  }

  /** Fetches until no freeze has interrupted the fetch, because such a fetch may bring an answer from before it. */
  async #fetchUnfrozen(isOnDemand: boolean): Promise<number> {
    let freezes = 0;
    const tick = () => {
      this.#cancelTimer?.();
      if (this.#isLate()) freezes++;
      this.#isCatchingUp ||= this.#isLate();
      this.#dueMs = nowMs() + TICK_MS;
      this.#cancelTimer = after(TICK_MS, tick, true);
    };
    tick();
    for (;;) {
      const before = freezes;
      const pauseMs = await this.#fetch(isOnDemand);
      tick();
      if (freezes === before || this.#isStopped) {
        this.#cancelTimer?.();
        return pauseMs;
      }
    }
  }

  async #begin(isOnDemand: boolean): Promise<void> {
    if (!this.#running && !this.#isStopped) {
      this.#cancelTimer?.();
      this.#isCatchingUp = this.#isLate();
      this.#running = this.#fetchUnfrozen(isOnDemand).then((pauseMs) => {
        this.#running = undefined;
        this.#dueMs = nowMs() + pauseMs;
        if (!this.#isStopped) this.#cancelTimer = after(pauseMs, () => void this.#begin(false), true);
      });
    }
    await this.#running;
  }
}
