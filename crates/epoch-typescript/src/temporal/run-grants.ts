// The activities that a workflow's block runs itself.
//
// All runs of a workflow id share one task for each scope, and the attempt's number is the server's time. So a retry,
// a later block and a later run each replace what came before, even if that could not release.
//
// The cluster forgets these attempts, or each workflow would count as a retried task. Nothing needs the memory: a stale
// acquire learns from Temporal that it is not wanted, and releases the scope.

import { ApplicationFailure, CompleteAsyncError, Context } from '@temporalio/activity';
import { FORGET_ATTEMPT } from '../attempts/task.js';
import type { Client } from '../client.js';
import { AttemptReplaced, ScopeHeld } from '../errors.js';
import type { GrantOptions } from '../options.js';
import { checkScope } from '../values.js';
import { ACQUIRE, FENCE, type Issued, RELEASE, type Release, type Terms } from '../workflow/wire.js';
import { BackgroundActivity } from './background.js';
import { Execution } from './execution.js';
import { withhold } from './fence.js';
import { type BarriersOf, rethrowFinal } from './steps.js';

/** The cluster's longest wait. A wait without a limit continues in the activity's retry. */
const WAIT_MS_MAX = 86_400_000;
const FORGOTTEN = { [FORGET_ATTEMPT]: true };

export class RunGrants {
  readonly activities = {
    [ACQUIRE]: (terms: Terms) => this.#acquireInBackground(terms),
    // This has nothing left to do: as for each step, the plugin resumes and raises the barriers.
    [FENCE]: () => Promise.resolve(),
    [RELEASE]: (release: Release) => this.#release(release).catch(rethrowFinal),
  };
  readonly #running = new Map<BackgroundActivity, Promise<void>>();

  constructor(
    private readonly client: Client,
    private readonly barriersOf: BarriersOf,
  ) {}

  /** Ends the waits of the worker that has this Temporal client, and resolves when they are reported. */
  async handOver(temporal: unknown): Promise<void> {
    const own = [...this.#running].filter(([{ execution }]) => execution.context.client === temporal);
    for (const [activity] of own) activity.handOver();
    await Promise.all(own.map(([, reported]) => reported));
  }

  async #acquireInBackground(terms: Terms): Promise<never> {
    const activity = new BackgroundActivity(await begin());
    const reported = activity.run(() => this.#acquire(activity, terms).catch(rethrowFinal));
    this.#running.set(activity, reported);
    void reported.then(() => this.#running.delete(activity));
    throw new CompleteAsyncError();
  }

  async #acquire(activity: BackgroundActivity, terms: Terms): Promise<Issued> {
    const { execution, signal } = activity;
    const scope = checkScope(terms.scope);
    const limitMs = terms.wait_ms ?? Infinity;
    const waitedMs = execution.earliestStartMs - execution.info.scheduledTimestampMs;
    const wait = Math.min(Math.max(limitMs - waitedMs, 0), WAIT_MS_MAX);
    const options = { ...optionsOf(terms), ...execution.runAttempt(scope), ...FORGOTTEN, wait, signal };
    const barriers = await this.barriersOf(scope);
    const grant = await this.client.grant(scope, { ...options, barriers }).catch((error: unknown) => {
      const isOver = error instanceof ScopeHeld && limitMs - waitedMs <= WAIT_MS_MAX;
      throw isOver ? ApplicationFailure.nonRetryable(error.message, error.name) : error;
    });
    try {
      // A stale attempt, or a run that has ended during the wait, would keep the scope for the whole TTL.
      await activity.heartbeat();
      signal.throwIfAborted();
      return { run_handle: await grant.detach(), run_id: execution.runId };
    } finally {
      await grant.release();
    }
  }

  async #release({ scope, handle }: Release): Promise<void> {
    if (typeof handle === 'string') {
      await this.client.release(handle);
      return;
    }
    // A higher attempt ends whatever the acquire has left: a grant, or a place in the queue. If one workflow task
    // scheduled both activities, their numbers can be equal, so add 1.
    const { task, attempt } = (await begin()).runAttempt(checkScope(scope));
    try {
      await this.client.withGrant(scope, { task, attempt: attempt + 1, ...FORGOTTEN }, () => undefined);
    } catch (error) {
      if (!(error instanceof ScopeHeld) && !(error instanceof AttemptReplaced)) throw error;
    }
  }
}

async function begin(): Promise<Execution> {
  const execution = new Execution(Context.current());
  if (!(await execution.begin())) withhold(execution.context, 'Temporal no longer waits for this attempt');
  return execution;
}

function optionsOf({ ttl_ms: ttl, lock_delay_ms: lockDelay, metadata, audience, signatures }: Terms): GrantOptions {
  // Python sends null for an option that is not set.
  const options = Object.entries<unknown>({ ttl, lockDelay, metadata, audience, signatures });
  return Object.fromEntries(options.filter(([, value]) => value !== null));
}
