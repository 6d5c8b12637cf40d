// Decides when the trust bundles are fetched, and whether callers must wait for that. One fetch runs at a time, and
// only a caller that waits for a fetch keeps the process running.
//
// Invariant: after the start or a freeze, the trust may be of any age. The follower is then *behind* until a fetch that
// began afterwards gets answers from a majority of the nodes, or until the cluster counts as down. One failed fetch
// does not show that, because the network may wake later than the process.

import { after, nowMs, pause, wallMs } from '../clock.js';

/** A step of the fetches that is this late shows that the process was frozen, as in a serverless runtime. */
const LATE_MS = 1000;
/** The time between two steps during a fetch, and between two fetches while the follower is behind. */
const TICK_MS = 500;
/** How long fetches must fail before the cluster counts as down. No caller waits longer for a fetch. */
const OUTAGE_AFTER_MS = 10_000;

export interface Turn {
  isOnDemand: boolean;
  /** Whether this is the first fetch after the start or a freeze. */
  isFirstAwake: boolean;
  /** Whether callers wait for this fetch, because the follower is behind. */
  isBehind: boolean;
}

/** Fetches once, and resolves to its outcome and the pause before the next fetch. It must not reject. */
type Fetch = (turn: Turn) => Promise<{ isAnswered: boolean; pauseMs: number }>;

/** Each freeze makes a new one, so that no earlier fetch counts for it. */
class CatchUp {
  /** When the cluster counts as down. */
  readonly outageMs = nowMs() + OUTAGE_AFTER_MS;
  hasBegun = false;
  /** Whether a fetch has tried every node without reaching a majority. Until then there is no outage. */
  hasFailed = false;
}

export class Schedule {
  readonly #fetch: Fetch;
  readonly #hasBundle: () => boolean;
  #running: Promise<void> | undefined;
  /** Present while the follower is behind. */
  #catchUp: CatchUp | undefined = new CatchUp();
  /** When the next step must come. If a virtual machine resumes from a snapshot, only the wall clock jumps. */
  #due = { ms: Infinity, wallMs: Infinity };
  #demanded: { atMs: number; fetch: Promise<void> } | undefined;
  #cancelTimer: (() => void) | undefined;
  #isStopped = false;

  /** The first fetch begins after the caller's constructor has finished. */
  constructor(fetch: Fetch, hasBundle: () => boolean) {
    this.#fetch = fetch;
    this.#hasBundle = hasBundle;
    this.#stepAfter(0, () => void this.#begin(false));
  }

  /** Waits while the follower is behind. Resolves to false if it still is, and its bundle must not be used. */
  async caughtUp(): Promise<boolean> {
    const deadlineMs = this.#behind()?.outageMs ?? 0;
    for (let catchUp = this.#catchUp; catchUp; catchUp = this.#behind()) {
      // Without a bundle, the caller is refused anyway. The catch-up goes on, as the first bundle may be a minority's.
      if (catchUp.hasFailed && !this.#hasBundle()) return true;
      const leftMs = deadlineMs - nowMs();
      if (!catchUp.hasBegun) void this.#begin(false);
      if (leftMs <= 0 || this.#isStopped) return !this.#behind();
      await (this.#running ? pause(leftMs, { event: this.#running }) : pause(Math.min(leftMs, TICK_MS)));
    }
    return true;
  }

  /** Waits for a fetch that begins after this call. Within `coolDownMs` of the last one, it waits for that one. */
  async demand(coolDownMs: number): Promise<void> {
    if (!this.#demanded || nowMs() >= this.#demanded.atMs + coolDownMs) {
      const fetch = Promise.resolve(this.#running).then(() => this.#begin(true));
      this.#demanded = { atMs: nowMs(), fetch };
    }
    await pause(OUTAGE_AFTER_MS, { event: this.#demanded.fetch });
  }

  stop(): void {
    this.#isStopped = true;
    this.#cancelTimer?.();
  }

  /** Notices a freeze, and the outage that ends a catch-up. */
  #behind(): CatchUp | undefined {
    if (nowMs() > this.#due.ms + LATE_MS || wallMs() > this.#due.wallMs + LATE_MS) {
      this.#catchUp = new CatchUp();
      this.#expectStepWithin(TICK_MS);
    }
    if (this.#catchUp?.hasFailed && nowMs() >= this.#catchUp.outageMs) this.#catchUp = undefined;
    return this.#catchUp;
  }

  #expectStepWithin(ms: number): void {
    this.#due = { ms: nowMs() + ms, wallMs: wallMs() + ms };
  }

  #stepAfter(ms: number, step: () => void): void {
    this.#cancelTimer?.();
    this.#expectStepWithin(ms);
    if (!this.#isStopped) this.#cancelTimer = after(ms, step, true);
  }

  /** Shows that the process runs during a fetch. */
  #tick(): void {
    this.#behind();
    this.#stepAfter(TICK_MS, () => this.#tick());
  }

  async #begin(isOnDemand: boolean): Promise<void> {
    if (!this.#isStopped) this.#running ??= this.#fetchOnce(isOnDemand);
    await this.#running;
  }

  async #fetchOnce(isOnDemand: boolean): Promise<void> {
    this.#tick();
    const own = this.#catchUp;
    const isFirstAwake = own?.hasBegun === false;
    if (own) own.hasBegun = true;
    const { isAnswered, pauseMs } = await this.#fetch({ isOnDemand, isFirstAwake, isBehind: own !== undefined });
    if (own && own === this.#behind()) {
      if (isAnswered) this.#catchUp = undefined;
      else own.hasFailed = true;
    }
    this.#running = undefined;
    this.#stepAfter(this.#behind() ? Math.min(pauseMs, TICK_MS) : pauseMs, () => void this.#begin(false));
  }
}
