import { nowMs } from '../clock.js';

/** Then the newer call is tried again, since the cluster may have been upgraded. */
const FALLBACK_MS = 60_000;

/** Remembers that a node or a proxy lacks a newer call, so that the older ones are used at once. */
export class Fallback {
  #endMs = -Infinity;

  get isActive(): boolean {
    return nowMs() < this.#endMs;
  }

  activate(): void {
    this.#endMs = nowMs() + FALLBACK_MS;
  }
}
