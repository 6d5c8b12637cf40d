// `epochd/workflow`: a grant that a Temporal workflow holds across its activities.
//
// This folder runs in Temporal's workflow sandbox. It must be deterministic, and must not import Node's modules.

import { UsageError } from '../errors.js';
import { checkOptions, checkScope, type Duration, durationMs, lockDelayMs } from '../values.js';
import { SIGNATURES_MAX, text, texts, whole } from '../values.js';
import { Block, enclosing } from './block.js';
import { asFailure, endsRun, hasInterceptors } from './interceptors.js';
import type { Terms } from './wire.js';

export { scope, type ScopeValue } from '../scope.js';
export { interceptors } from './interceptors.js';

const OPTIONS = ['ttl', 'wait', 'lockDelay', 'metadata', 'audience', 'signatures', 'taskQueue'];

export interface WorkflowGrantOptions {
  /** How long the grant lasts without a renewal. All workers may be away for half of it. Default: 5 min. */
  ttl?: Duration | undefined;
  /** How long to queue for the scope, up to 24 h. Default: without a limit. */
  wait?: Duration | undefined;
  /** How long the scope stays blocked after the grant has expired, or a later run has replaced it. */
  lockDelay?: Duration | undefined;
  /** Text that `epochctl get` shows. */
  metadata?: string | undefined;
  /** The certificate's audience, for a guard that requires one. */
  audience?: string | readonly string[] | undefined;
  /** How many nodes sign the certificate, for a guard that requires several signatures. Default: 1. */
  signatures?: number | undefined;
  /** The task queue of the workers that take, renew and release the scope. Default: the workflow's. */
  taskQueue?: string | undefined;
}

type Work<T> = () => T | PromiseLike<T>;

/**
 * Holds `scope` while `work` runs in a workflow. Each activity that `work` schedules gets the grant from
 * `currentGrant()`. Child workflows, and handlers of signals and updates, do not. Workers need `epochdPlugin`.
 *
 * Once an activity's retry or a later activity has begun, the guards in the plugin's `barriers` refuse the earlier
 * attempt. Activities that overlap do not refuse each other.
 *
 * The workers renew the grant while `work` runs, also during a timer or a back-off.
 *
 * The scope is released when `work` ends, also by a failure, a cancellation or `continueAsNew`. A terminated run
 * cannot release, so the next run with its workflow id replaces it. Other workflows wait until the TTL ends.
 *
 * Errors are Temporal's failures, with the name of epochd's error as the `ApplicationFailure`'s type:
 * - `ScopeHeld`, as the cause of an `ActivityFailure`, if the `wait` runs out.
 * - `GrantLost`, as the cause of a step's `ActivityFailure`, if the grant has ended. The step has not run then.
 * - `UsageError` for a bad option, a nested block of the same scope, or a worker without the plugin.
 */
export function withWorkflowGrant<T>(scope: string, work: Work<T>): Promise<T>;
export function withWorkflowGrant<T>(
  scope: string,
  options: WorkflowGrantOptions | undefined,
  work: Work<T>,
): Promise<T>;
export async function withWorkflowGrant<T>(
  scope: string,
  ...rest: [Work<T>] | [WorkflowGrantOptions | undefined, Work<T>]
): Promise<T> {
  const [options = {}, work] = rest.length === 1 ? [{}, rest[0]] : rest;
  let block: Block;
  try {
    if (typeof work !== 'function') throw new UsageError('the last argument of withWorkflowGrant() must be a function');
    block = blockOf(scope, options);
  } catch (error) {
    throw asFailure(error);
  }
  await block.takeTurn();
  let result: T;
  try {
    await block.acquire();
    // Code can outlive the block that started it, and then take that block's scope anew.
    const outers = (enclosing.getStore() ?? []).filter((outer) => outer.terms.scope !== scope);
    result = await enclosing.run([...outers, block], async () => await work());
  } catch (error) {
    const released = block.release();
    // Pass a bug on without waiting. If nothing catches it, the workflow task fails and Temporal drops the release,
    // so that the mended code still matches the history.
    if (endsRun(error)) await released;
    throw error;
  }
  await block.release();
  return result;
}

function blockOf(scope: string, options: WorkflowGrantOptions): Block {
  if (!hasInterceptors()) {
    throw new UsageError(
      "withWorkflowGrant() works only in a Temporal workflow with epochd's plugin; add `plugins: [epochdPlugin()]` " +
        'from epochd/temporal to Worker.create(), and also to bundleWorkflowCode() if you call that',
    );
  }
  checkOptions('withWorkflowGrant()', options, OPTIONS);
  const terms: Terms = {
    scope: checkScope(scope),
    ttl_ms: durationMs('ttl', options.ttl ?? '5m', 1000),
    wait_ms: options.wait === undefined ? null : durationMs('wait', options.wait),
    lock_delay_ms: lockDelayMs(options.lockDelay ?? 0),
    metadata: text('metadata', options.metadata ?? ''),
    audience: texts('audience', options.audience ?? []),
    signatures: whole('signatures', options.signatures ?? 1, 1, SIGNATURES_MAX),
  };
  if (enclosing.getStore()?.some((outer) => outer.terms.scope === scope && !outer.hasEnded)) {
    throw new UsageError(`an enclosing withWorkflowGrant() holds ${JSON.stringify(scope)}; remove the inner one`);
  }
  return new Block(terms, options.taskQueue === undefined ? undefined : text('taskQueue', options.taskQueue));
}
