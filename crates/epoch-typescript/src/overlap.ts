// Warns when the grant in the async context may belong to another job.
//
// A shared queue, pool or limiter often starts a task in the context of the previous task. The task cannot
// detect that. So this module detects the precondition: the process runs several jobs at once.

import { warn } from './warn.js';

/** The part of a `Grant` that the tracking of blocks needs. */
export interface BlockGrant {
  readonly scope: string;
  readonly lost: boolean;
}

/** The blocks that are running. One grant can have several blocks. */
const running = new Set<{ grant: BlockGrant }>();
/** Grants whose block ran at the same time as the block of another grant of the same scope. */
const contested = new WeakSet<BlockGrant>();
/** Grants that an engine has resumed around a step. The step has no other way to them than `currentGrant()`. */
const stepGrants = new WeakSet<BlockGrant>();
const warned = new Set<string>();
/** This flag is never cleared, because a job's task can remain in a queue after the job's block has ended. */
let haveJobsOverlapped = false;

/** Records the start of a block, which sees the grants in `context`. Returns a function to call at its end. */
export function enterBlock(grant: BlockGrant, context: readonly BlockGrant[]): () => void {
  haveJobsOverlapped = mayBeAnotherJob(context);
  for (const { grant: other } of running) {
    if (other !== grant && other.scope === grant.scope) contested.add(grant).add(other);
  }
  const block = { grant };
  running.add(block);
  return () => running.delete(block);
}

export function hasRunningBlock(grant: BlockGrant): boolean {
  return running.values().some((block) => block.grant === grant);
}

export function mayBeAnotherJob(context: readonly BlockGrant[]): boolean {
  return haveJobsOverlapped || running.values().some(({ grant }) => !context.includes(grant));
}

/** Whether even a look-up by scope may have found another job's grant. */
export function isContested(grant: BlockGrant): boolean {
  return contested.has(grant);
}

export function markStepGrant(grant: BlockGrant): void {
  stepGrants.add(grant);
}

export function isStepGrant(grant: BlockGrant): boolean {
  return stepGrants.has(grant);
}

export function warnOnce(form: string, replacement: string): void {
  if (warned.has(form)) return;
  warned.add(form);
  warn(
    `${form} takes its grant from the async context, and this process runs several jobs. ` +
      `Behind a shared queue, pool or limiter, that can be another job's grant; use ${replacement}`,
  );
}
