// The grants whose blocks the caller is in.

import { AsyncLocalStorage } from 'node:async_hooks';
import { UsageError } from './errors.js';
import type { Grant } from './grant.js';
import type { Lease } from './lease.js';

interface Registry {
  /** The innermost first. */
  blocks: AsyncLocalStorage<readonly Grant[]>;
  leases: WeakMap<Grant, Lease>;
}

/** All copies of the package in a process share it. Raise the number if `Lease` changes. */
const REGISTRY = Symbol.for('epochd.registry.1');
const { blocks, leases } = ((globalThis as { [REGISTRY]?: Registry })[REGISTRY] ??= {
  blocks: new AsyncLocalStorage(),
  leases: new WeakMap(),
});

/** The grant of the innermost `withGrant` or `grant.run`, or the one for `scope`. */
export function currentGrant(scope?: string): Grant {
  const grant = findGrant(scope);
  if (grant) return grant;
  const wanted = scope === undefined ? 'grant' : `grant of ${JSON.stringify(scope)}`;
  throw new UsageError(
    `no ${wanted} is current here; call this inside client.withGrant(), or inside grant.run() ` +
      'if the grant is from client.grant()',
  );
}

/** As `currentGrant`, without the error. */
export function findGrant(scope?: string): Grant | undefined {
  return blocks.getStore()?.find((grant) => scope === undefined || grant.scope === scope);
}

/** The lease of the innermost block whose scope begins with `scopePrefix`, even if it is lost. */
export function currentLease(scopePrefix = ''): Lease | undefined {
  const grant = blocks.getStore()?.find(({ scope }) => scope.startsWith(scopePrefix));
  return grant && leaseOf(grant);
}

export function leaseOf(grant: Grant): Lease {
  const lease = leases.get(grant);
  if (!lease) throw new UsageError('this is not a grant; give the result of `await client.grant(scope)`');
  return lease;
}

export function register(grant: Grant, lease: Lease): void {
  leases.set(grant, lease);
}

export function runUnder<T>(grant: Grant, work: () => T): T {
  // A job that schedules its next run from within its block must not pile up grants.
  const outer = blocks.getStore()?.filter(({ scope }) => scope !== grant.scope) ?? [];
  return blocks.run([grant, ...outer], work);
}
