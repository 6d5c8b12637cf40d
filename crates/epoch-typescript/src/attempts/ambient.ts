// Tracks which job attempt the current async context belongs to.
//
// Every timer and promise inherits the context in which it was made, even if it goes on to run the next job.
// An attempt therefore applies only until its function, or the block that started the work, has returned.

import { AsyncLocalStorage } from 'node:async_hooks';
import { UsageError } from '../errors.js';
import { Delivery } from './delivery.js';
import { describeAttempt, type TaskAttempt } from './task.js';

interface Frame {
  delivery: Delivery;
  /** Set once the innermost grant block within the attempt has returned. */
  hasBlockReturned?: true;
}

interface Registry {
  frames: AsyncLocalStorage<Frame | undefined>;
  /** The attempts whose functions are running, keyed by `describeAttempt`. */
  running: Map<string, Delivery>;
}

/** All copies of the package in a process share one registry. Raise the key's number if `Delivery` changes. */
const REGISTRY = Symbol.for('epochd.attempts.1');
const ORIGIN = Symbol.for('epochd.attempts.1.origin');
const { frames, running } = ((globalThis as { [REGISTRY]?: Registry })[REGISTRY] ??= {
  frames: new AsyncLocalStorage(),
  running: new Map<string, Delivery>(),
});

/** Nothing tells when an attempt that is only named in options has ended, so the latest ones are kept. */
const NAMED_MAX = 1024;
const named = new Map<string, TaskAttempt>();

/**
 * Runs the job's function, ends the attempt, and returns the outcome without ever rejecting. If `goesOn`
 * returns true for the function's error, the attempt is not ended.
 */
export async function runAttempt<T>(
  delivery: Delivery,
  work: () => T | PromiseLike<T>,
  goesOn?: (error: unknown) => boolean,
): Promise<PromiseSettledResult<T>> {
  const key = describeAttempt(delivery.attempt);
  if (!running.has(key)) running.set(key, delivery);
  try {
    // A query builder runs only when it is awaited, so the `await` must be inside the attempt's context too.
    const value = await frames.run({ delivery }, async () => await work());
    delivery.end('returned');
    return { status: 'fulfilled', value };
  } catch (reason) {
    if (!goesOn?.(reason)) delivery.end('failed');
    return { status: 'rejected', reason };
  } finally {
    if (running.get(key) === delivery) running.delete(key);
  }
}

export function runWithoutAttempt<T>(work: () => T | PromiseLike<T>): Promise<T> {
  return frames.run(undefined, async () => await work());
}

/** Runs a grant's block. Work that is still running when the block returns does not belong to the attempt. */
export async function runBlock<T>(work: () => Promise<T>): Promise<T> {
  const delivery = ambientDelivery();
  if (!delivery) return work();
  const frame: Frame = { delivery };
  const result = await frames.run(frame, work);
  frame.hasBlockReturned = true;
  return result;
}

/**
 * Returns the attempt of the current async context. An attempt that has failed is returned too, so that grants
 * requested after its failure can be refused.
 */
export function ambientDelivery(): Delivery | undefined {
  const frame = frames.getStore();
  if (!frame || frame.delivery.state === 'failed') return frame?.delivery;
  return frame.delivery.state === 'returned' || frame.hasBlockReturned ? undefined : frame.delivery;
}

/**
 * Returns the attempt as options for `grant()`. The options keep a reference to `delivery`, so they still
 * identify it in another async context, or after the attempt has ended.
 */
export function optionsFor(delivery: Delivery): TaskAttempt {
  return Object.freeze({ ...delivery.attempt, [ORIGIN]: () => delivery });
}

/**
 * Finds the `Delivery` for an attempt that the caller has named explicitly in `options`. If the attempt's job
 * function is running in this process, or started the calling code, this returns that function's `Delivery`.
 * Otherwise it creates a new one.
 */
export function deliveryOf(attempt: TaskAttempt, options: object): Delivery {
  const key = describeAttempt(attempt);
  const origins = [(options as { [ORIGIN]?: () => Delivery })[ORIGIN]?.(), frames.getStore()?.delivery];
  const origin = origins.find((each) => each && describeAttempt(each.attempt) === key);
  return origin?.state === 'running' ? origin : (running.get(key) ?? origin ?? new Delivery(shared(attempt)));
}

/** Returns one object for all blocks that name `attempt` in their options, so that they know each other's intents. */
export function shared(attempt: TaskAttempt): TaskAttempt {
  const key = describeAttempt(attempt);
  const known = named.get(key) ?? attempt;
  named.delete(key);
  named.set(key, known);
  const [oldest = ''] = named.keys();
  if (named.size > NAMED_MAX) named.delete(oldest);
  return known;
}

/**
 * Throws if the calling code still runs after its attempt has ended. Such code must get no grant. If the job
 * abandoned the code, it could overwrite a later attempt's result. If the code belongs to another job, it would
 * wrongly share the ended attempt's intents.
 */
export function refuseLeftoverWork(ended = frames.getStore()?.delivery): void {
  if (!ended) return;
  throw new UsageError(
    `this work has outlived ${describeAttempt(ended.attempt)}, or the block that started it, so it gets no grant. ` +
      "Await it there. Behind a shared queue or limiter, read currentAttempt() first, and add it to the grant's " +
      'options. If the work belongs to no attempt, run it in withAttempt(undefined, ...)',
  );
}
