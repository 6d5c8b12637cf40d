// The attempt of the async context.
//
// A context lives on in each timer and promise that was made in it, also in those of the next job.
// So the attempt applies only until its function, or the block that started the work, has returned.

import { AsyncLocalStorage } from 'node:async_hooks';
import { UsageError } from '../errors.js';
import { Delivery } from './delivery.js';
import { describeAttempt, type TaskAttempt } from './task.js';

interface Frame {
  delivery: Delivery;
  /** Of the innermost grant's block within the attempt. */
  hasBlockReturned?: true;
}

interface Registry {
  frames: AsyncLocalStorage<Frame | undefined>;
  /** By `describeAttempt`. */
  running: Map<string, Delivery>;
}

/** All copies of the package in a process share it. Raise the number if `Delivery` changes. */
const REGISTRY = Symbol.for('epochd.attempts.1');
const ORIGIN = Symbol.for('epochd.attempts.1.origin');
const { frames, running } = ((globalThis as { [REGISTRY]?: Registry })[REGISTRY] ??= {
  frames: new AsyncLocalStorage(),
  running: new Map<string, Delivery>(),
});

/** Runs the job's function. It never rejects. After an error that `goesOn` accepts, the attempt has not ended. */
export async function runAttempt<T>(
  delivery: Delivery,
  work: () => T | PromiseLike<T>,
  goesOn?: (error: unknown) => boolean,
): Promise<PromiseSettledResult<T>> {
  const key = describeAttempt(delivery.attempt);
  if (!running.has(key)) running.set(key, delivery);
  try {
    // A query builder starts only when it is awaited, so that must happen in the context too.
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

/** Runs a grant's block. What it leaves running when it returns is no part of the attempt. */
export async function runBlock<T>(work: () => Promise<T>): Promise<T> {
  const delivery = ambientDelivery();
  if (!delivery) return work();
  const frame: Frame = { delivery };
  const result = await frames.run(frame, work);
  frame.hasBlockReturned = true;
  return result;
}

/** A failed attempt stays in its context, so that its late grants are refused. */
export function ambientDelivery(): Delivery | undefined {
  const frame = frames.getStore();
  if (!frame || frame.delivery.state === 'failed') return frame?.delivery;
  return frame.delivery.state === 'returned' || frame.hasBlockReturned ? undefined : frame.delivery;
}

/** The attempt as options that still lead to it in another context, and after its end. */
export function optionsFor(delivery: Delivery): TaskAttempt {
  return Object.freeze({ ...delivery.attempt, [ORIGIN]: () => delivery });
}

/** For an attempt that `options` name. The grant counts for its function, if that runs here or has started the work. */
export function deliveryOf(attempt: TaskAttempt, options: object): Delivery {
  const key = describeAttempt(attempt);
  const origins = [(options as { [ORIGIN]?: () => Delivery })[ORIGIN]?.(), frames.getStore()?.delivery];
  const origin = origins.find((each) => each && describeAttempt(each.attempt) === key);
  return origin?.state === 'running' ? origin : (running.get(key) ?? origin ?? new Delivery(attempt));
}

/**
 * Work that an attempt has left running may have been given up, and with a grant it could overwrite a
 * later result. Or it is another job, and must not share the intents.
 */
export function refuseLeftoverWork(ended = frames.getStore()?.delivery): void {
  if (!ended) return;
  throw new UsageError(
    `this work has outlived ${describeAttempt(ended.attempt)}, or the block that started it, so it gets no grant. ` +
      "Await it there. Behind a shared queue or limiter, read currentAttempt() first, and add it to the grant's " +
      'options. If the work belongs to no attempt, run it in withAttempt(undefined, ...)',
  );
}
