// What a grant's block remembers of its calls to gateways.

import type { EpochError } from '../errors.js';

/** The state of one block's gateway calls. All views that are bound to the block share it. */
export class BlockCalls {
  /**
   * The error that the block must end with, even if an SDK or a framework catches it. Once it is set, the gateway
   * refuses the block's writes.
   */
  failure: EpochError | undefined;
  /** The names of the tools whose calls have no answer yet, keyed by intent id. */
  readonly unanswered = new Map<unknown, string>();
}
