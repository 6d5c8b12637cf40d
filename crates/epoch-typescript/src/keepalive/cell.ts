// A lease's state, kept in shared memory so that a check is correct even while the event loop is blocked.

import { EpochError } from '../errors.js';

const LOSSES = ['lapsed', 'stalled', 'denied', 'expired', 'superseded', 'replaced'] as const;
export type Loss = (typeof LOSSES)[number];

const BY_REASON = new Map<unknown, Loss>([
  ['SESSION_EXPIRED', 'expired'],
  ['EPOCH_SUPERSEDED', 'superseded'],
  ['ATTEMPT_REPLACED', 'replaced'],
]);
const [END_MS, CAUSE, PROGRESS, EPOCH, REPLACED_BY] = [0, 1, 2, 3, 4];
const BYTES = 5 * 8;

/** Returns the loss that the cluster reports by refusing a holder's call with `error`. */
export function lossFor(error: unknown): Loss | undefined {
  return error instanceof EpochError ? BY_REASON.get(error.reason) : undefined;
}

/** All times in a cell are on the clock of the thread that holds the grant. */
export class LeaseCell {
  readonly #slots: BigInt64Array;

  constructor(readonly buffer = new SharedArrayBuffer(BYTES)) {
    this.#slots = new BigInt64Array(buffer);
  }

  get endMs(): number {
    return this.#load(END_MS);
  }

  get progress(): number {
    return this.#load(PROGRESS);
  }

  /** The epoch to which a step's keepalives have followed, or 0. */
  get epoch(): number {
    return this.#load(EPOCH);
  }

  set epoch(epoch: number) {
    this.#store(EPOCH, epoch);
  }

  /** The higher attempt that has replaced a step, if the cluster has named one. */
  get replacedBy(): number | undefined {
    return this.#load(REPLACED_BY) || undefined;
  }

  /** Returns the loss that a refused follow reports, and keeps the higher attempt that it names. */
  readRefusal(error: unknown): Loss | undefined {
    const loss = lossFor(error);
    if (loss === 'replaced') this.#store(REPLACED_BY, Number((error as EpochError).detail.attempt ?? 0));
    return loss;
  }

  loss(nowMs: number): Loss | undefined {
    return nowMs < this.endMs ? undefined : LOSSES[this.#load(CAUSE)];
  }

  /**
   * Extends the lease, counting from when the acknowledged message was sent. The cluster counts from the
   * message's arrival, so the holder sees the lease end first. The margin covers clock drift and the holder's
   * time to react.
   */
  renew(sentMs: number, ttlMs: number): void {
    const marginMs = Math.min(Math.max(ttlMs / 50, 20), 500);
    this.#store(END_MS, Math.max(this.endMs, sentMs + ttlMs - marginMs));
    this.blame('lapsed');
  }

  /** Starts with the lease of another grant in the same session. */
  share(other: LeaseCell): void {
    this.#store(END_MS, other.endMs);
  }

  /** Sets the cause that `loss` reports if the lease runs out. */
  blame(cause: Loss): void {
    this.#store(CAUSE, LOSSES.indexOf(cause));
  }

  /** Ends the lease permanently. A lease that has already run out keeps its earlier cause. */
  lose(cause: Loss, nowMs: number): void {
    this.blame(this.loss(nowMs) ?? cause);
    this.#store(END_MS, 0);
  }

  advance(): void {
    // A bundler cannot compile the literal `1n` for a target below ES2020.
    Atomics.add(this.#slots, PROGRESS, BigInt(1));
  }

  #load(slot: number): number {
    return Number(Atomics.load(this.#slots, slot));
  }

  #store(slot: number, value: number): void {
    Atomics.store(this.#slots, slot, BigInt(Math.floor(value)));
  }
}
