// A lease's state in shared memory, so that a check is right without a turn of the event loop.

const LOSSES = ['lapsed', 'stalled', 'denied', 'expired', 'superseded'] as const;
export type Loss = (typeof LOSSES)[number];

const [END_MS, CAUSE, PROGRESS] = [0, 1, 2];
const BYTES = 3 * 8;

/** Its times are on the clock of the thread that holds the grant. */
export class LeaseCell {
  readonly #slots: BigInt64Array;

  constructor(
    readonly buffer: ArrayBufferLike = typeof SharedArrayBuffer === 'function'
      ? new SharedArrayBuffer(BYTES)
      : new ArrayBuffer(BYTES),
  ) {
    this.#slots = new BigInt64Array(buffer);
  }

  get endMs(): number {
    return this.#load(END_MS);
  }

  get progress(): number {
    return this.#load(PROGRESS);
  }

  loss(nowMs: number): Loss | undefined {
    return nowMs < this.endMs ? undefined : LOSSES[this.#load(CAUSE)];
  }

  /**
   * The lease counts from when the acknowledged message was sent. The cluster counts from its arrival,
   * so the holder learns of a loss first. The margin covers clock drift and the time to act.
   */
  renew(sentMs: number, ttlMs: number): void {
    const marginMs = Math.min(Math.max(ttlMs / 50, 20), 500);
    this.#store(END_MS, Math.max(this.endMs, sentMs + ttlMs - marginMs));
    this.blame('lapsed');
  }

  /** Names the cause, should the lease run out. */
  blame(cause: Loss): void {
    this.#store(CAUSE, LOSSES.indexOf(cause));
  }

  /** Ends the lease for good. One that has already run out keeps its cause. */
  lose(cause: Loss, nowMs: number): void {
    this.blame(this.loss(nowMs) ?? cause);
    this.#store(END_MS, 0);
  }

  advance(): void {
    Atomics.add(this.#slots, PROGRESS, BigInt(1));
  }

  #load(slot: number): number {
    return Number(Atomics.load(this.#slots, slot));
  }

  #store(slot: number, value: number): void {
    Atomics.store(this.#slots, slot, BigInt(Math.floor(value)));
  }
}
