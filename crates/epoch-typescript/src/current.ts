// Tracks the grants of the blocks that enclose the caller, in its async context.

import { AsyncLocalStorage } from 'node:async_hooks';
import { UsageError } from './errors.js';
import type { Grant } from './grant.js';
import type { Lease } from './lease.js';
import { enterBlock, hasRunningBlock, isContested, isStepGrant, mayBeAnotherJob, warnOnce } from './overlap.js';

interface Registry {
  /** The grants of the enclosing blocks, innermost first. */
  blocks: AsyncLocalStorage<readonly Grant[]>;
  leases: WeakMap<Grant, Lease>;
}

/** All copies of the package in a process share one registry. Raise the key's number if `Lease` changes. */
const REGISTRY = Symbol.for('epochd.registry.2');
const { blocks, leases } = ((globalThis as { [REGISTRY]?: Registry })[REGISTRY] ??= {
  blocks: new AsyncLocalStorage(),
  leases: new WeakMap(),
});

/**
 * Returns the grant of the innermost `withGrant` or `grant.run`, or the enclosing grant of `scope`. Throws
 * `UsageError` if there is none.
 *
 * Behind a shared queue, the result can be another job's grant, so prefer to pass the grant explicitly. This
 * function warns once if the process has run jobs concurrently. With a `scope`, as in
 * `FencedSaver`, the warning comes only if two jobs had that scope. This function does not warn of the grant of
 * `withWorkflowGrant`, so call it before the activity queues any work.
 */
export function currentGrant(scope?: string): Grant {
  const found = findGrant(scope);
  if (found && isStepGrant(found)) return found;
  const grant = implicitGrant(scope, 'currentGrant()', 'the grant that your block was given');
  if (grant) return grant;
  const wanted = scope === undefined ? 'grant' : `grant of ${JSON.stringify(scope)}`;
  throw new UsageError(
    `no ${wanted} is current here; call this inside client.withGrant(), or inside grant.run() ` +
      'if the grant is from client.grant(). An activity needs withWorkflowGrant(), and a worker with epochdPlugin()',
  );
}

/**
 * Calls `findGrant`. If the result may be another job's grant, warns the user. The warning names the API that the
 * user called (`form`), and what to use instead (`replacement`).
 */
export function implicitGrant(scope: string | undefined, form: string, replacement: string): Grant | undefined {
  const grant = findGrant(scope);
  if (!grant) return undefined;
  const isUncertain = scope === undefined ? mayBeAnotherJob(blocks.getStore() ?? []) : isContested(grant);
  if (isUncertain) warnOnce(form, replacement);
  return grant;
}

/** Finds the grant that `currentGrant` would return, but never throws or warns. */
export function findGrant(scope?: string): Grant | undefined {
  return blocks.getStore()?.find((grant) => scope === undefined || grant.scope === scope);
}

/** Returns the lease of the innermost block whose scope begins with `scopePrefix`, even if that lease is lost. */
export function currentLease(scopePrefix = ''): Lease | undefined {
  const grant = blocks.getStore()?.find(({ scope }) => scope.startsWith(scopePrefix));
  return grant && leaseOf(grant);
}

export function leaseOf(grant: Grant | undefined): Lease {
  const lease = grant && leases.get(grant);
  if (!lease) throw new UsageError('this is not a grant; give the result of `await client.grant(scope)`');
  return lease;
}

export function register(grant: Grant, lease: Lease): void {
  leases.set(grant, lease);
}

export async function runUnder<T>(grant: Grant, work: () => Promise<T>): Promise<T> {
  // Drop grants that have ended. Otherwise they pile up when each job schedules the next from within its block.
  const isOver = (other: Grant) => other.lost && !hasRunningBlock(other);
  const outer = blocks.getStore()?.filter((other) => other.scope !== grant.scope && !isOver(other)) ?? [];
  const context = [grant, ...outer];
  const leaveBlock = enterBlock(grant, context);
  try {
    return await blocks.run(context, work);
  } finally {
    leaveBlock();
  }
}
