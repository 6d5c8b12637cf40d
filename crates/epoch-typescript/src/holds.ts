// Tracks this process's `Hold` objects that are not closed yet, and releases their scopes when the process ends.

import process from 'node:process';
import { nowMs } from './clock.js';
import type { Hold } from './hold.js';
import { partAtExit } from './keepalive/index.js';
import { testHooks } from './test-hooks.js';

const byScope = new Map<string, Set<Hold>>();

export const holdsOf = (scope: string): Hold[] => [...(byScope.get(scope) ?? [])];
export const allHolds = (): Hold[] => [...byScope.keys()].flatMap(holdsOf);

/** Tracks a new hold until it is closed. */
export function addHold(hold: Hold): void {
  if (byScope.size === 0) process.on('beforeExit', releaseForgotten).on('exit', releaseAtExit);
  testHooks.leases.add(hold);
  byScope.getOrInsertComputed(hold.scope, () => new Set()).add(hold);
  void hold.closed.then(() => removeHold(hold));
}

function removeHold(hold: Hold): void {
  testHooks.leases.delete(hold);
  const holds = byScope.get(hold.scope);
  if (holds?.delete(hold) && holds.size === 0) byScope.delete(hold.scope);
  if (byScope.size === 0) process.off('beforeExit', releaseForgotten).off('exit', releaseAtExit);
}

function releaseForgotten(): void {
  for (const hold of allHolds()) void hold.end('because the process had nothing left to do');
}

function releaseAtExit(): void {
  const holds = allHolds().filter((hold) => !hold.needsExpiry);
  const sessions = holds.map((hold) => hold.session);
  const live = sessions.filter((each) => each.isOpen && each.cluster.settings.wantsThread && !each.wasLost);
  partAtExit(live.map((each) => ({ ...each.address, isKept: each.isKept })));
  // Mark the grants as lost, so that a later exit handler does not believe that it still holds them.
  for (const hold of holds) hold.session.cell.lose('expired', nowMs());
}
