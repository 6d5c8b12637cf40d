// Remembers the databases in which a grant has raised a barrier. Only there may it write.
//
// The package cannot see a database's reads. Without a barrier, an earlier holder could commit between a read and the
// write that is based on it, and its update would be lost.

import { upgradeStep, UsageError } from '../errors.js';
import type { Lease } from '../lease.js';
import { databaseName, isSamePlace, type Place, placeOf } from './places.js';

const raised = new WeakMap<Lease, (Place & { epoch: number })[]>();

/** Call this once the barrier is committed. */
export function addBarrier(lease: Lease, route: object, epoch: number): void {
  if (!hasBarrier(lease, route)) raised.getOrInsert(lease, []).push({ ...placeOf(route), epoch });
}

/** Whether `route` is known to lead to a database with a barrier. */
export function hasBarrier(lease: Lease, route: object): boolean {
  const place = placeOf(route);
  return raised.get(lease)?.some((barrier) => isSamePlace(barrier, place)) ?? false;
}

/**
 * Returns the epoch of a barrier in a database that has the name of the one behind `route`. The two may be one
 * database before and after a restart or a failover.
 */
export function namesakeEpoch(lease: Lease, route: object): number | undefined {
  const name = databaseName(placeOf(route));
  return raised.get(lease)?.find((barrier) => databaseName(barrier) === name)?.epoch;
}

export function withoutBarrier({ scope, isStep }: Lease): UsageError {
  const nextStep = isStep
    ? 'give connect() barriers: [pool], so that every step of the run raises it, and start the run again: an ' +
      'earlier step may have read without the barrier'
    : 'give connect() or this grant barriers: [pool], or barriers: [] if it reads only inside guarded transactions';
  return new UsageError(
    `${JSON.stringify(scope)} has had no barrier in this database, so an earlier holder may have written after this ` +
      `worker's reads; ${nextStep} ${upgradeStep('Name the barriers')}`,
  );
}
