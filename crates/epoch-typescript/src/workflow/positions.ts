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
  /** The steps that may still have a running attempt, until a step has reported them. */
  #givenUp: number[] = [];

  /** Whether a step that was given up may still share its epoch with a pending one. */
  get needsFence(): boolean {
    return this.#givenUp.length > 0 && this.#pending.size > 0;
  }

  begin(nowMs: number): Position {
    // A lost workflow task is repeated at a later time, and its local activity may still run. With the same position,
    // the repetition ends that one, although others run beside it.
    const earliest = this.#pending.size > 0 ? 0 : nowMs * POSITIONS_PER_MS;
    const step = Math.max(this.#last + 1, earliest);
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

  succeed(position: Position, { isLocal }: { isLocal: boolean }): void {
    // A local activity has no attempt number, so an earlier attempt that resumed late would win.
    if (isLocal) this.giveUp(position);
    this.#pending.delete(position.step);
    this.#givenUp = this.#givenUp.filter((each) => !position.given_up.includes(each));
  }

  giveUp({ step }: Position): void {
    if (this.#pending.delete(step)) this.#givenUp.push(step);
  }

  /** Makes the next step end all earlier ones, also those that only the replaced run knows. */
  reset(): void {
    this.#pending.clear();
  }
}
