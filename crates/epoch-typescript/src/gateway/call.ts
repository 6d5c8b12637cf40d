// Keeps a block from repeating an unnamed write, and from losing one to a replay.
//
// Only the gateway knows whether a call is a write, and whether its route names it. So the library reports each
// repetition of an unanswered call, and the gateway ignores that for all other calls.

import { fromGateway, type UsageError } from '../errors.js';
import type { Lease } from '../lease.js';
import { requireStable } from '../step.js';
import { type Fields, NAME_EACH_WRITE, Tries } from './tries.js';

/** One call of a block. Calls that are equal have the same `digest`. */
export class Call extends Tries {
  readonly digest: string;

  constructor(lease: Lease, waitMs: number, digest: string, intent: unknown) {
    super(lease, waitMs);
    this.digest = digest;
    try {
      requireStable(lease, intent);
    } catch (error) {
      // An SDK or a framework may hide the error, so the block ends with it.
      lease.gatewayCalls.failure ??= error as UsageError;
      throw error;
    }
  }

  override fields(method: string, url: string): Fields {
    const fields = super.fields(method, url);
    const { unanswered, delegated, failedAsStep = this.digest } = this.lease.gatewayCalls;
    const { step, ...others } = fields;
    // If this call took the step's name too, the step would pass, and its retry's first write would be refused for good.
    if (step !== undefined && failedAsStep !== this.digest) return { ...others, task: step };
    if (this.lease.task !== undefined) return fields;
    const isUnanswered = unanswered.has(this.digest) || [...delegated.values()].includes(this.digest);
    return isUnanswered ? { ...fields, unanswered: true } : fields;
  }

  recordNoAnswer(): void {
    this.lease.gatewayCalls.unanswered.add(this.digest);
  }

  /** Throws if the gateway has taken one of a step's two equal writes for a retry. */
  recordAnswer(gateway: string, stepMark: unknown): void {
    if (stepMark === 'taken') this.lease.gatewayCalls.failedAsStep = this.digest;
    if (stepMark !== 'done') return;
    const { doneAsStep } = this.lease.gatewayCalls;
    if (doneAsStep.has(this.digest)) {
      const message =
        'this step has made two equal writes, and only one was sent; a step names only one write, ' +
        `so give each of them an intent of its own ${NAME_EACH_WRITE}`;
      throw this.errorFor(fromGateway(gateway, 'INTENT_REUSED', message));
    }
    doneAsStep.add(this.digest);
  }
}
