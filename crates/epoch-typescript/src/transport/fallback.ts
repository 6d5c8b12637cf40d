import { nowMs } from '../clock.js';

/** After this time the newer call is tried again, because the cluster may have been upgraded. */
const FALLBACK_MS = 60_000;

/** Remembers that a node or a proxy lacks a newer call, so that callers go straight to the older calls. */
export class Fallback {
  #endMs = -Infinity;

  get isActive(): boolean {
    return nowMs() < this.#endMs;
  }

  activate(): void {
    this.#endMs = nowMs() + FALLBACK_MS;
  }
}
