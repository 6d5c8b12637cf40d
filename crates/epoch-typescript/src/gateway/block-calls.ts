// What a grant's block remembers of its calls to gateways.

import type { EpochError } from '../errors.js';

/** The state of one block's gateway calls. All views that are bound to the block share it. */
export class BlockCalls {
  /**
   * The error that the block must end with, even if an SDK or a framework catches it. Once it is set, the gateway
   * refuses the block's writes.
   */
  failure: EpochError | undefined;
  /** The digests of the calls that got no answer. */
  readonly unanswered = new Set<string>();
  /** The digests of the calls that have started an MCP task whose result is not fetched yet, by the task's id. */
  readonly delegated = new Map<unknown, string>();
  /** The names of the tools whose answers a step needs before it may succeed, by digest. */
  readonly awaited = new Map<string, string>();
  /** The digests of the calls that a gateway has reported as done under the step's name. */
  readonly doneAsStep = new Set<string>();
  /** The digest of a call that took the step's name and failed. */
  failedAsStep: string | undefined;
}
