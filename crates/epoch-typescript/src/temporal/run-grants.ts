// The activities that acquire, reissue and release a workflow's grant.
//
// All runs of a workflow id share one task for each scope, and the attempt's number is the server's time. So a retry,
// a later block and a later run each replace what came before, even if that could not release.

import { createHash } from 'node:crypto';
import { ApplicationFailure, CompleteAsyncError, Context } from '@temporalio/activity';
import type { Client } from '../client.js';
import { AttemptReplaced, ScopeHeld, UsageError } from '../errors.js';
import type { GrantOptions } from '../options.js';
import { checkScope } from '../values.js';
import { ACQUIRE, type Issued, REISSUE, type Reissue, RELEASE, type Release, type Terms } from '../workflow/wire.js';
import { BackgroundActivity } from './background.js';
import { Execution } from './execution.js';
import { withhold } from './fence.js';
import { finalIfGone } from './steps.js';

export type Barriers = readonly object[] | ((scope: string) => readonly object[] | PromiseLike<readonly object[]>);

/** The cluster's longest wait. A wait without a limit continues in the activity's retry. */
const WAIT_MS_MAX = 86_400_000;

export class RunGrants {
  readonly activities = {
    [ACQUIRE]: (terms: Terms) => this.#inBackground((activity) => this.#acquire(activity, terms)),
    [REISSUE]: (terms: Reissue) => this.#inBackground((activity) => this.#reissue(activity, terms)),
    [RELEASE]: (release: Release) => this.#release(release).catch(rethrowFinal),
  };
  readonly #running = new Map<BackgroundActivity, Promise<void>>();

  constructor(
    private readonly client: Client,
    private readonly barriers: Barriers,
  ) {}

  /** Ends the waits of the worker that has this Temporal client, and resolves when they are reported. */
  async handOver(temporal: unknown): Promise<void> {
    const own = [...this.#running].filter(([{ execution }]) => execution.context.client === temporal);
    for (const [activity] of own) activity.handOver();
    await Promise.all(own.map(([, reported]) => reported));
  }

  async #inBackground(work: (activity: BackgroundActivity) => Promise<string>): Promise<never> {
    const activity = new BackgroundActivity(await begin());
    const issue = async (): Promise<Issued> => ({ handle: await work(activity), run_id: activity.execution.runId });
    const reported = activity.run(() => issue().catch(rethrowFinal));
    this.#running.set(activity, reported);
    void reported.then(() => this.#running.delete(activity));
    throw new CompleteAsyncError();
  }

  async #acquire(activity: BackgroundActivity, terms: Terms): Promise<string> {
    const { execution, signal } = activity;
    const scope = checkScope(terms.scope);
    const limitMs = terms.wait_ms ?? Infinity;
    const waitedMs = execution.earliestStartMs - execution.info.scheduledTimestampMs;
    const wait = Math.min(Math.max(limitMs - waitedMs, 0), WAIT_MS_MAX);
    const options = { ...optionsOf(terms), ...execution.runAttempt(scope), wait, signal };
    const barriers = await this.#barriersOf(scope);
    const grant = await this.client.grant(scope, { ...options, barriers }).catch((error: unknown) => {
      const isOver = error instanceof ScopeHeld && limitMs - waitedMs <= WAIT_MS_MAX;
      throw isOver ? ApplicationFailure.nonRetryable(error.message, error.name) : error;
    });
    try {
      // A run that has ended during the wait would keep the scope for the whole TTL.
      await activity.heartbeat();
      signal.throwIfAborted();
      return await grant.detach();
    } finally {
      await grant.release();
    }
  }

  async #reissue({ execution, signal }: BackgroundActivity, terms: Reissue): Promise<string> {
    try {
      const handle = await this.client.reissue(terms.handle, optionsOf(terms), requestIdOf(execution.runId));
      const barriers = await this.#barriersOf(terms.scope);
      return await this.client.withResumed(handle, { barriers, signal }, () => handle);
    } catch (error) {
      throw finalIfGone(error);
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
      await this.client.withGrant(scope, { task, attempt: attempt + 1 }, () => undefined);
    } catch (error) {
      if (!(error instanceof ScopeHeld) && !(error instanceof AttemptReplaced)) throw error;
    }
  }

  async #barriersOf(scope: string): Promise<readonly object[]> {
    return typeof this.barriers === 'function' ? this.barriers(scope) : this.barriers;
  }
}

async function begin(): Promise<Execution> {
  const execution = new Execution(Context.current());
  if (!(await execution.begin())) withhold(execution.context, 'Temporal no longer waits for this attempt');
  return execution;
}

/**
 * The request id with which a run reissues a grant. All attempts send one id, so a late one takes no further epoch.
 * The activity's scheduled time would not do: a reset copies it, and the new run would get the old run's epoch.
 */
function requestIdOf(runId: string): number {
  // The leading 1 keeps the id above those of the session's acquires.
  return parseInt(`1${createHash('sha256').update(runId).digest('hex').slice(0, 12)}`, 16);
}

function optionsOf({ ttl_ms: ttl, lock_delay_ms: lockDelay, metadata, audience, signatures }: Terms): GrantOptions {
  // Python sends null for an option that is not set.
  const options = Object.entries<unknown>({ ttl, lockDelay, metadata, audience, signatures });
  return Object.fromEntries(options.filter(([, value]) => value !== null));
}

/** Makes a `UsageError` non-retryable, because each retry would have the same arguments. */
function rethrowFinal(error: unknown): never {
  throw error instanceof UsageError ? ApplicationFailure.nonRetryable(error.message, error.name) : error;
}
