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
    if (this.lease.task !== undefined) return fields;
    const { unanswered, delegated } = this.lease.gatewayCalls;
    const isUnanswered = unanswered.has(this.digest) || [...delegated.values()].includes(this.digest);
    return isUnanswered ? { ...fields, unanswered: true } : fields;
  }

  recordNoAnswer(): void {
    this.lease.gatewayCalls.unanswered.add(this.digest);
  }

  /** Throws if the gateway has taken a step's second, equal write for a retry of its first. */
  recordAnswer(gateway: string, stepMark: unknown, { isReplay }: { isReplay: boolean }): void {
    if (stepMark !== 'done') return;
    const { doneAsStep } = this.lease.gatewayCalls;
    if (isReplay && doneAsStep.has(this.digest)) {
      const message =
        'this step has made an equal write before, so this one was not sent; a step names only one write, ' +
        `so give each of them an intent of its own ${NAME_EACH_WRITE}`;
      throw this.errorFor(fromGateway(gateway, 'INTENT_REUSED', message));
    }
    doneAsStep.add(this.digest);
  }
}
