// Warns where the async context may name another job's grant.
//
// A shared queue, pool or limiter often starts a task in the context of the task before it. That
// cannot be seen from within the task. What can be seen is that there is another job to confuse.

import type { Grant } from './grant.js';
import { warn } from './warn.js';

/** The blocks that are running. A grant can have several. */
const running = new Set<{ grant: Grant }>();
/** Grants whose block ran beside that of another grant of the same scope. */
const contested = new WeakSet<Grant>();
const warned = new Set<string>();
/** It stays set, since a job's task can stay in a queue after the job's block. */
let haveJobsOverlapped = false;

/** `context` has the grants that the block sees. Returns what to call at the block's end. */
export function enterBlock(grant: Grant, context: readonly Grant[]): () => void {
  haveJobsOverlapped = mayBeAnotherJob(context);
  for (const { grant: other } of running) {
    if (other !== grant && other.scope === grant.scope) contested.add(grant).add(other);
  }
  const block = { grant };
  running.add(block);
  return () => running.delete(block);
}

export function hasRunningBlock(grant: Grant): boolean {
  return [...running].some((block) => block.grant === grant);
}

export function mayBeAnotherJob(context: readonly Grant[]): boolean {
  return haveJobsOverlapped || [...running].some(({ grant }) => !context.includes(grant));
}

/** Whether even a look-up by scope may have found another job's grant. */
export function isContested(grant: Grant): boolean {
  return contested.has(grant);
}

export function warnOnce(form: string, replacement: string): void {
  if (warned.has(form)) return;
  warned.add(form);
  warn(
    `${form} takes its grant from the async context, and this process runs several jobs. ` +
      `Behind a shared queue, pool or limiter, that can be another job's grant; use ${replacement}`,
  );
}
