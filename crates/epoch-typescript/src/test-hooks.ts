// What `epochd/testing` sees and controls, in all copies of the package in a process.

import type { Lease } from './lease.js';

interface TestHooks {
  /** While set, every client uses these endpoints for new calls, without its credentials or `fetch`. */
  redirect?: readonly string[];
  /** Those that are not closed yet. One that still waits has the epoch 0. */
  readonly leases: Set<Lease>;
}

const HOOKS = Symbol.for('epochd.testHooks.1');
export const testHooks: TestHooks = ((globalThis as { [HOOKS]?: TestHooks })[HOOKS] ??= { leases: new Set() });
