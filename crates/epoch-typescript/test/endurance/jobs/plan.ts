// Decides which attempt suffers which fault, from only the seed, the job and the attempt's number.

import { createHash } from 'node:crypto';

export const POINTS = ['before the grant', 'after the barrier', 'inside the transaction', 'after the commit'] as const;
export type Point = (typeof POINTS)[number];

/**
 * - `hang`: BullMQ's lock runs out, while the process lives and renews its lease.
 * - `redelivery`: the job goes back to the queue, while the attempt runs on.
 * - `error`: the attempt throws.
 */
export const KINDS = ['hang', 'redelivery', 'error'] as const;

/** How far a higher attempt must get before a hang ends. */
const WAKINGS = ['started', 'fenced', 'ended'] as const;

export interface Fault {
  kind: (typeof KINDS)[number];
  point: Point;
  waking: (typeof WAKINGS)[number];
}

/** The share of first, second and third attempts with a fault. Later ones have none, so that each job ends. */
const FAULT_SHARES = [0.12, 0.25, 0.25];
const FAULTS = (['hang', ...KINDS] as const).flatMap((kind) =>
  POINTS.flatMap((point) => WAKINGS.map((waking): Fault => ({ kind, point, waking }))),
);
/** Among the first jobs, every STRIDE-th job gets the next entry of `FAULTS`, so every run covers every fault. */
const STRIDE = 3;
export const JOBS_MIN = STRIDE * FAULTS.length;

/** Returns a deterministic random number that is at least 0 and below 1. */
export function draw(seed: string, ...purpose: unknown[]): number {
  const hash = createHash('sha256').update(JSON.stringify([seed, ...purpose]));
  return hash.digest().readUInt32BE() / 2 ** 32;
}

export function faultOf(seed: string, job: number, attempt: number): Fault | undefined {
  if (attempt === 1 && job < JOBS_MIN && job % STRIDE === 0) return FAULTS[job / STRIDE];
  if (draw(seed, 'whether', job, attempt) >= (FAULT_SHARES[attempt - 1] ?? 0)) return undefined;
  return FAULTS[Math.floor(draw(seed, 'which', job, attempt) * FAULTS.length)];
}
