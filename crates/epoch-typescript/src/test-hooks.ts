// The hooks through which `epochd/testing` sees and controls every copy of the package in a process.

import type { Lease } from './lease.js';

interface TestHooks {
  /** While set, every client uses these endpoints for new calls, without its credentials or `fetch`. */
  redirect?: readonly string[];
  /** The pin of the cluster at `redirect`. Every verifier uses it instead of its own. */
  redirectPin?: string;
  /** The leases that are not closed yet. A lease that is still waiting for its scope has epoch 0. */
  readonly leases: Set<Lease>;
}

const HOOKS = Symbol.for('epochd.testHooks.1');
export const testHooks: TestHooks = ((globalThis as { [HOOKS]?: TestHooks })[HOOKS] ??= { leases: new Set() });
