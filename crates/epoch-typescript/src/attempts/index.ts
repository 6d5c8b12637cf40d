// The public API for attempts, for job systems that this package has no adapter for.

import { UsageError } from '../errors.js';
import { checkOptions, isGenerator } from '../values.js';
import { ambientDelivery, optionsFor, runAttempt, runWithoutAttempt } from './ambient.js';
import { Delivery } from './delivery.js';
import { checkAttempt, type TaskAttempt } from './task.js';

/**
 * Runs `work`, and assigns every grant that it acquires to `attempt`. With `undefined`, the grants belong to
 * no attempt.
 *
 * If `work` requested a grant, `withAttempt` checks with the cluster at the end. If the attempt was replaced,
 * it throws `AttemptReplaced`, whatever `work` returned or threw. If the cluster does not answer, it throws
 * the error of `work`, or `Unavailable` in place of the result.
 *
 * When the attempt ends, the grants of its open blocks are lost, and an open `g.transaction` rolls back.
 * After `g.admit`, your own commit can still pass, until the next attempt's barrier or write. To store
 * nothing, call `g.check()` before the commit. The scope stays held until the block ends, a higher attempt
 * begins or a `stallLimit` runs out.
 *
 * Work that outlives the attempt gets no new grant, even if it names the attempt in its options. It gets
 * `UsageError` if the attempt, or the block that started the work, has returned. It gets `GrantLost` if the
 * attempt has thrown.
 */
export async function withAttempt<T>(attempt: TaskAttempt | undefined, work: () => T | PromiseLike<T>): Promise<T> {
  if (typeof work !== 'function') throw new UsageError('the last argument of withAttempt() must be a function');
  if (isGenerator(work)) {
    throw new UsageError("a generator's body would run after the attempt has ended; give its grants task and attempt");
  }
  if (attempt === undefined) return runWithoutAttempt(work);
  checkOptions('withAttempt()', attempt, ['task', 'attempt']);
  const delivery = new Delivery(checkAttempt(attempt));
  const outcome = await runAttempt(delivery, work);
  try {
    await delivery.refresh();
  } catch (error) {
    delivery.state = 'failed';
    if (outcome.status === 'fulfilled') throw error;
  }
  return delivery.conclude(outcome);
}

/** Returns the attempt of the enclosing `withAttempt`, job or activity. You can spread it into a grant's options. */
export function currentAttempt(): TaskAttempt | undefined {
  const delivery = ambientDelivery();
  return delivery && optionsFor(delivery);
}
