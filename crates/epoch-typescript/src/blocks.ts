// Tracks the grants of the blocks that enclose the caller, in its async context, and each grant's lease.

import { AsyncLocalStorage } from 'node:async_hooks';
import { UsageError } from './errors.js';
import type { Lease } from './lease.js';
import { type BlockGrant, enterBlock, hasRunningBlock } from './overlap.js';

interface Registry {
  /** The grants of the enclosing blocks, innermost first. */
  blocks: AsyncLocalStorage<readonly BlockGrant[]>;
  leases: WeakMap<BlockGrant, Lease>;
}

/** All copies of the package in a process share one registry. Raise the key's number if `Lease` changes. */
const REGISTRY = Symbol.for('epochd.registry.2');
const { blocks, leases } = ((globalThis as { [REGISTRY]?: Registry })[REGISTRY] ??= {
  blocks: new AsyncLocalStorage(),
  leases: new WeakMap(),
});

/** Returns the grants of the enclosing blocks, innermost first. */
export function enclosingGrants(): readonly BlockGrant[] {
  return blocks.getStore() ?? [];
}

/** Returns the lease of the innermost block whose scope begins with `scopePrefix`, even if that lease is lost. */
export function currentLease(scopePrefix = ''): Lease | undefined {
  const grant = enclosingGrants().find(({ scope }) => scope.startsWith(scopePrefix));
  return grant && leaseOf(grant);
}

export function leaseOf(grant: BlockGrant | undefined): Lease {
  const lease = grant && leases.get(grant);
  if (!lease) throw new UsageError('this is not a grant; give the result of `await client.grant(scope)`');
  return lease;
}

export function register(grant: BlockGrant, lease: Lease): void {
  leases.set(grant, lease);
}

export async function runUnder<T>(grant: BlockGrant, work: () => Promise<T>): Promise<T> {
  // Drop grants that have ended. Otherwise they pile up when each job schedules the next from within its block.
  const isOver = (other: BlockGrant) => other.lost && !hasRunningBlock(other);
  const outer = enclosingGrants().filter((other) => other.scope !== grant.scope && !isOver(other));
  const context = [grant, ...outer];
  const leaveBlock = enterBlock(grant, context);
  try {
    return await blocks.run(context, work);
  } finally {
    leaveBlock();
  }
}
