// Numbers the steps of one block, and tracks which of them are over. The Python package's `_positions.py` is its twin.

import type { Position } from './wire.js';

/** Positions follow the workflow's time, so a reset run's exceed those of the run that it replaces. */
const POSITIONS_PER_MS = 1000;
/**
 * After this many overlapping steps, `beside_from` moves up. The cluster tracks only 4,096 steps from there on, but
 * each move costs the pending steps an epoch.
 */
const OVERLAPS_MAX = 1024;

export class Positions {
  #last = 0;
  #besideFrom = 0;
  #overlaps = 0;
  readonly #pending = new Set<number>();
  /** The steps that have ended without success, until a step that reported them has succeeded. */
  #givenUp: number[] = [];

  /** Whether a step that was given up may still share its epoch with a pending one. */
  get needsFence(): boolean {
    return this.#givenUp.length > 0 && this.#pending.size > 0;
  }

  begin(nowMs: number): Position {
    const step = Math.max(this.#last + 1, nowMs * POSITIONS_PER_MS);
    this.#last = step;
    if (this.#pending.size === 0 || this.#overlaps >= OVERLAPS_MAX) {
      this.#besideFrom = Math.min(step, ...this.#pending);
      this.#givenUp = this.#givenUp.filter((each) => each >= this.#besideFrom);
      this.#overlaps = 0;
    }
    this.#overlaps++;
    this.#pending.add(step);
    return { step, beside_from: this.#besideFrom, given_up: [...this.#givenUp] };
  }

  succeed({ step, given_up: reported }: Position): void {
    this.#pending.delete(step);
    this.#givenUp = this.#givenUp.filter((each) => !reported.includes(each));
  }

  giveUp({ step }: Position): void {
    if (this.#pending.delete(step)) this.#givenUp.push(step);
  }

  /** Makes the next step end all earlier ones, also those that only the replaced run knows. */
  reset(): void {
    this.#pending.clear();
  }
}
