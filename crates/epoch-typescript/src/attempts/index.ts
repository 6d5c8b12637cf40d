// Attempts, for a job system that has no integration.

import { UsageError } from '../errors.js';
import { checkOptions, isGenerator } from '../values.js';
import { ambientDelivery, optionsFor, runAttempt, runWithoutAttempt } from './ambient.js';
import { Delivery } from './delivery.js';
import { checkAttempt, type TaskAttempt } from './task.js';

/**
 * Each grant that `work` takes belongs to this attempt; with `undefined`, to none.
 *
 * If `work` has asked for a grant, this asks the cluster at the end. For a replaced attempt it throws
 * `AttemptReplaced`, whatever `work` has returned or thrown. Without an answer it never returns the result.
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

/** The attempt of the enclosing `withAttempt`, job or activity. It can be spread into a grant's options. */
export function currentAttempt(): TaskAttempt | undefined {
  const delivery = ambientDelivery();
  return delivery && optionsFor(delivery);
}
