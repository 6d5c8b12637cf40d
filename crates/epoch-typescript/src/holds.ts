// Tracks this process's `Hold` objects that are not closed yet, and releases their scopes when the process ends.

import process from 'node:process';
import { nowMs } from './clock.js';
import type { Hold } from './hold.js';
import { partAtExit } from './keepalive/index.js';
import { testHooks } from './test-hooks.js';

const byScope = new Map<string, Set<Hold>>();
/** Each hold's key in `byScope`. */
const keys = new Map<Hold, string>();

export const holdsOf = (scope: string): Hold[] => [...(byScope.get(scope) ?? [])];
export const allHolds = (): Hold[] => [...keys.keys()];

/** Tracks a new hold until it is closed. */
export function addHold(hold: Hold): void {
  if (byScope.size === 0) process.on('beforeExit', releaseForgotten).on('exit', releaseAtExit);
  testHooks.leases.add(hold);
  index(hold);
  void hold.closed.then(() => removeHold(hold));
}

/** Files a hold under the scope that it was granted from its set. */
export function moveHold(hold: Hold): void {
  if (!keys.has(hold)) return;
  unindex(hold);
  index(hold);
}

function index(hold: Hold): void {
  keys.set(hold, hold.scope);
  byScope.getOrInsertComputed(hold.scope, () => new Set()).add(hold);
}

function unindex(hold: Hold): void {
  const key = keys.get(hold) ?? '';
  const holds = byScope.get(key);
  if (holds?.delete(hold) && holds.size === 0) byScope.delete(key);
  keys.delete(hold);
}

function removeHold(hold: Hold): void {
  testHooks.leases.delete(hold);
  unindex(hold);
  if (byScope.size === 0) process.off('beforeExit', releaseForgotten).off('exit', releaseAtExit);
}

function releaseForgotten(): void {
  for (const hold of allHolds()) void hold.end('because the process had nothing left to do');
}

function releaseAtExit(): void {
  // If one grant must expire, so must the others of its session.
  const expiring = new Set(allHolds().flatMap(({ needsExpiry, session }) => (needsExpiry ? session.path : [])));
  const holds = allHolds().filter(({ session }) => !expiring.has(session.path));
  const sessions = holds.map((hold) => hold.session);
  const live = sessions.filter((each) => each.isOpen && each.cluster.settings.wantsThread && !each.wasLost);
  partAtExit(live.map((each) => ({ ...each.address, isKept: each.isKept })));
  // Mark the grants as lost, so that a later exit handler does not believe that it still holds them.
  for (const hold of holds) hold.session.cell.lose('expired', nowMs());
}
