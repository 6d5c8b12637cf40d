// A `Loan` limits the use of a transaction's handle to the block of `grant.transaction`.
//
// A task can outlive the block that started it, as in a `Promise.all` that has failed. By then the
// pool may have given the connection to a successor, whose admission would cover the task's write.

import { UsageError } from '../../errors.js';
import { unlessAborted } from '../../signals.js';

/**
 * The key of a method on a lent transaction handle. The method returns the driver's original handle. All copies of
 * the package share this key.
 */
export const ORIGINAL = Symbol.for('epochd.originalHandle');

export class Loan {
  isOpen = true;

  /** When `dismissal` aborts, the loan ends at once, even if its block hangs. */
  constructor(private readonly dismissal: AbortSignal | undefined) {}

  /** Returns the error for a statement after the block's end, or undefined while the block runs. */
  refusal(): UsageError | undefined {
    if (this.isOpen) return undefined;
    return new UsageError(
      'the block of this grant.transaction() has ended, so its `tx` sends nothing more; ' +
        'await each statement inside the block',
    );
  }

  /** Wraps `call`, so that it throws once the block has ended. */
  limit<A extends unknown[], T>(call: (...values: A) => T): (...values: A) => T {
    return (...values) => {
      const refusal = this.refusal();
      if (refusal) throw refusal;
      return call(...values);
    };
  }

  /** Runs the block. The loan ends before the caller can send COMMIT or ROLLBACK. */
  async during<T>(block: () => T | Promise<T>): Promise<T> {
    try {
      return await unlessAborted(this.dismissal, block);
    } finally {
      this.isOpen = false;
    }
  }
}

export function refuseRelease(): never {
  throw new UsageError('grant.transaction() still needs this connection, or has given it back; do not release `tx`');
}
