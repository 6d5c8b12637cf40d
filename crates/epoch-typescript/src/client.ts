// The client, which connects to a cluster and acquires scopes.

import { acquire, type Holds, scopeHeld } from './acquire.js';
import { ambientDelivery, deliveryOf, optionsFor, refuseLeftoverWork } from './attempts/ambient.js';
import { nowMs } from './clock.js';
import { Cluster } from './cluster.js';
import { UsageError } from './errors.js';
import { Grant } from './grant.js';
import { type Grants, type GrantsOf, grantsOf } from './grants.js';
import { parseHandle } from './handle.js';
import { Hold } from './hold.js';
import { allHolds } from './holds.js';
import { follow } from './observe/follow.js';
import { checkPrefix, type Holding, listScopes, readScope, type ScopeList, type ScopeState } from './observe/state.js';
import { Watch } from './observe/watch.js';
import type { ConnectOptions, FollowOptions, GrantAllOptions, GrantOptions } from './options.js';
import type { ResumeOptions, WatchOptions } from './options.js';
import { listRecords, readRecord, type RecordInfo, type ScopeRecord } from './records.js';
import { allRequestOf, anyRequestOf, type GrantRequest, requestOf, resumeRequestOf } from './settings.js';
import { routeOf, type Settings, settingsOf } from './settings.js';
import { RENEW_HANDLE, requireNamedBarriers, type Step, stepOf } from './step.js';
import { testHooks } from './test-hooks.js';
import { Outage } from './transport/try.js';
import { checkScope, isGenerator } from './values.js';
import { warn } from './warn.js';

type Work<T> = (grant: Grant) => T | PromiseLike<T>;
type WorkOnAll<S, T> = (grants: GrantsOf<S>) => T | PromiseLike<T>;
/** Any iterable of scopes, except a string. */
type Scopes = Iterable<string> & object;

/**
 * Creates a client. The client opens connections when it first needs them, and never keeps the process
 * running.
 *
 * Fake timers do not move the lease's clock. Leave `process.nextTick` real: Sinon's fake causes a
 * `UsageError`.
 */
export function connect(options: ConnectOptions = {}): Client {
  return new Client(options);
}

/** A client of one cluster. See `connect`. */
export class Client {
  readonly #options: ConnectOptions;
  readonly #settings: Settings;
  /** The configured cluster, under the key `undefined`, and each test cluster that the client was redirected to. */
  readonly #clusters = new Map<readonly string[] | undefined, Cluster>();
  #redirect: readonly string[] | undefined;
  #isClosed = false;

  constructor(options: ConnectOptions = {}) {
    this.#settings = settingsOf(options);
    this.#options = { ...options };
  }

  /**
   * Acquires `scope` until the end of an `await using` block, or until `release()`. If another block in any
   * process holds the scope, the call queues for at most `wait`, and then throws `ScopeHeld`.
   *
   * After `process.exit()` or an uncaught error, a grant with a `lockDelay` or an open transaction is not
   * released, and expires. In Deno, an uncaught error leaves every grant to expire.
   */
  async grant(scope: string, options: GrantOptions = {}): Promise<Grant> {
    return new Grant((await this.#take(requestOf(scope, options, this.#settings), options))[0]);
  }

  /**
   * Holds `scope` while `work` runs, and makes the grant the `currentGrant()` of `work`. Throws `GrantLost`
   * if the grant was lost in the meantime.
   */
  withGrant<T>(scope: string, work: Work<T>): Promise<T>;
  withGrant<T>(scope: string, options: GrantOptions | undefined, work: Work<T>): Promise<T>;
  async withGrant<T>(scope: string, ...rest: [Work<T>] | [GrantOptions | undefined, Work<T>]): Promise<T> {
    const [options = {}, work] = rest.length === 1 ? [{}, rest[0]] : rest;
    checkWork(work, 'withGrant()', 'client.grant()');
    return withinOne(await this.#take(requestOf(scope, options, this.#settings), options), work);
  }

  /**
   * Acquires any one of 1 to 1,024 scopes, as `grant` acquires one. The grant's `scope` says which. If all are taken,
   * the call queues for at most `wait`. A freed scope goes to the longest wait for it, or for a set that contains it.
   */
  async grantAny(scopes: Scopes, options: GrantOptions = {}): Promise<Grant> {
    return new Grant((await this.#take(anyRequestOf(scopes, options, this.#settings), options))[0]);
  }

  /** Holds any one of `scopes` while `work` runs. See `grantAny` and `withGrant`. */
  withAnyGrant<T>(scopes: Scopes, work: Work<T>): Promise<T>;
  withAnyGrant<T>(scopes: Scopes, options: GrantOptions | undefined, work: Work<T>): Promise<T>;
  async withAnyGrant<T>(scopes: Scopes, ...rest: [Work<T>] | [GrantOptions | undefined, Work<T>]): Promise<T> {
    const [options = {}, work] = rest.length === 1 ? [{}, rest[0]] : rest;
    checkWork(work, 'withAnyGrant()', 'client.grantAny()');
    return withinOne(await this.#take(anyRequestOf(scopes, options, this.#settings), options), work);
  }

  /**
   * Acquires 1 to 64 scopes, all or none, and returns their grants in order. It never waits: if a scope is taken, it
   * throws `ScopeHeld`. Each grant is lost and released on its own, but they share their TTL and their `progress()`.
   */
  async grantAll<const S extends Scopes>(scopes: S, options: GrantAllOptions = {}): Promise<Grants<S>> {
    return grantsOf<S>(await this.#take(allRequestOf(scopes, options, this.#settings), options));
  }

  /**
   * Holds all of `scopes` while `work` runs. Throws `GrantLost` if any of them was lost in the meantime. In `work`,
   * `currentGrant(scope)` finds each grant, and `currentGrant()` is the first.
   */
  withAllGrants<const S extends Scopes, T>(scopes: S, work: WorkOnAll<S, T>): Promise<T>;
  withAllGrants<const S extends Scopes, T>(
    scopes: S,
    options: GrantAllOptions | undefined,
    work: WorkOnAll<S, T>,
  ): Promise<T>;
  async withAllGrants<S extends Scopes, T>(
    scopes: S,
    ...rest: [WorkOnAll<S, T>] | [GrantAllOptions | undefined, WorkOnAll<S, T>]
  ): Promise<T> {
    const [options = {}, work] = rest.length === 1 ? [{}, rest[0]] : rest;
    checkWork(work, 'withAllGrants()', 'client.grantAll()');
    const holds = await this.#take(allRequestOf(scopes, options, this.#settings), options);
    return Grant.within(holds, (grants) => work([...grants] as GrantsOf<S>));
  }

  /**
   * Continues a detached grant in one step of its run. Throws `GrantLost` if the grant has ended, because this call
   * never acquires. Throws `AttemptReplaced` if the step's retry or a later step has begun.
   *
   * A retry or a later step takes the next epoch, so guards refuse the attempts before it. The step or the client must
   * give `barriers`, even if the step only reads.
   *
   * The end of an `await using` block, of the client or of the process only stops this step's renewal. To free the
   * scope, call `g.release()` or `client.release(handle)`.
   */
  async resume(handle: string, options: ResumeOptions): Promise<Grant> {
    return new Grant((await this.#resume(handle, options))[0]);
  }

  /** Resumes a grant while `work` runs, and makes it the `currentGrant()` of `work`. It does not release the grant. */
  async withResumed<T>(handle: string, options: ResumeOptions, work: Work<T>): Promise<T> {
    // Check the options first, so that a call without them names what it lacks.
    stepOf(parseHandle(handle), options);
    checkWork(work, 'withResumed()', 'client.resume()');
    return withinOne(await this.#resume(handle, options), work);
  }

  /** Releases a detached grant. Steps that still run lose it. Returns false if its session had already ended. */
  async release(handle: string): Promise<boolean> {
    const path = `/v1/sessions/${parseHandle(handle).sessionId}`;
    return (await this.#open().call<{ closed: boolean }>({ method: 'DELETE', path })).body.closed;
  }

  /** @internal */
  async [RENEW_HANDLE](handle: string, deadlineMs: number): Promise<boolean> {
    const path = `/v1/sessions/${parseHandle(handle).sessionId}/keepalive`;
    // This is the digest of no grants. A session outlives the revoke of its grant.
    const request = { method: 'POST', path, body: { grants: '0'.repeat(16) } } as const;
    const { body } = await this.#open().call<{ grants_differ?: boolean }>(request, { deadlineMs });
    return body.grants_differ === true;
  }

  /** Reads who holds `scope`, and how many wait for it. */
  async get(scope: string): Promise<ScopeState> {
    return readScope(this.#open(), checkScope(scope));
  }

  /** Lists the held scopes that begin with `prefix`, and that this client may read. */
  async list(prefix = ''): Promise<ScopeList> {
    return listScopes(this.#open(), checkPrefix(prefix));
  }

  /** Watches the changes of holders. The watch delivers every change from the moment at which this call resolves. */
  async watch(options: WatchOptions = {}): Promise<Watch> {
    return Watch.start(this.#open(), options);
  }

  /**
   * Yields the holder of `scope`, or `undefined` if it has none: first the present state, and then each change. After
   * missed events it goes on from the present state. It outlasts any outage, and ends when the client is closed.
   */
  follow(scope: string, options: FollowOptions = {}): AsyncGenerator<Holding | undefined, void> {
    return follow(this.#open(), checkScope(scope), options);
  }

  /** Reads a scope's record. This needs no grant. */
  async getRecord(scope: string): Promise<ScopeRecord> {
    return readRecord(this.#open(), checkScope(scope));
  }

  /** Lists the records whose scopes begin with `prefix`, in byte order and without their values. */
  async listRecords(prefix = ''): Promise<RecordInfo[]> {
    return listRecords(this.#open(), prefix);
  }

  /**
   * Cancels this client's waits, ends its watches, and releases its scopes, except resumed ones. Blocks that are still
   * running lose their grants.
   *
   * In an outage, an acquire without an answer can delay this call, and the end of the process, by three
   * times the `deadline`: once each for the acquire, its repeat and the release.
   */
  async close(): Promise<void> {
    this.#isClosed = true;
    const clusters = [...this.#clusters.values()];
    const holds = allHolds().filter(({ session }) => clusters.includes(session.cluster));
    await Promise.all(holds.map((hold) => hold.end('when its client was closed')));
    for (const cluster of clusters) cluster.close();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  #resume(handle: string, options: ResumeOptions): Promise<Holds> {
    const step = stepOf(parseHandle(handle), options);
    const request = resumeRequestOf(step.handle, options, this.#settings);
    requireNamedBarriers(request);
    return this.#take(request, options, step);
  }

  /** Acquires the request's scopes, or resumes one for `step`. If a waiting session ends, a new one queues again. */
  async #take(request: GrantRequest, options: GrantOptions, step?: Step): Promise<Holds> {
    const startMs = nowMs();
    const lapsedPaths: string[] = [];
    for (let waitedMs = 0, hasWarned = false; ; ) {
      const outcome = await this.#takeInOneSession({ ...request, waitedMs, lapsedPaths }, options, step);
      if (Array.isArray(outcome)) return outcome;
      options.signal?.throwIfAborted();
      waitedMs = Math.floor(nowMs() - startMs);
      if (waitedMs >= request.waitMs) throw scopeHeld(request, { reason: 'WAIT_EXPIRED' });
      if (outcome instanceof Outage && !this.#open().pool.hasAnswered) throw outcome;
      if (outcome instanceof Outage && !hasWarned) warn(`a wait without a limit goes on, but ${outcome.message}`);
      hasWarned = outcome instanceof Outage;
    }
  }

  async #takeInOneSession(request: GrantRequest, options: GrantOptions, step?: Step): Promise<Holds | Error> {
    options.signal?.throwIfAborted();
    const cluster = this.#open();
    const ambient = request.attempt ? undefined : ambientDelivery();
    const given = request.attempt ?? this.#settings.attempt;
    const delivery = ambient ?? (given && deliveryOf(given, options));
    if (step) delivery?.resume();
    else delivery?.use(cluster, request.scope);
    if (delivery?.state === 'failed' || delivery?.deadline?.signal.aborted) throw await delivery.refusal(cluster);
    if (delivery?.state === 'returned') refuseLeftoverWork(delivery);
    if (!request.attempt && !ambient) refuseLeftoverWork();
    const holds = await acquire(new Hold(cluster, request, delivery, step), options.signal);
    if (!Array.isArray(holds)) return holds;
    const current = ambient ? ambientDelivery() : delivery;
    if (!delivery || (current?.state === 'running' && !delivery.deadline?.signal.aborted)) {
      for (const hold of holds) hold.handOut();
      return holds;
    }
    // The attempt or its block ended during the wait, so the caller is either the next job or abandoned work.
    // Release the grant and start over, so that the checks above apply again.
    await Promise.all(holds.map((hold) => hold.end('before it was handed out')));
    return this.#takeInOneSession(request, ambient ? options : { ...options, ...optionsFor(delivery) }, step);
  }

  #open(): Cluster {
    if (this.#isClosed) throw new UsageError('the client is closed; call connect() again');
    // The client keeps its redirect after the test ends, so that a leftover job never reaches the real cluster.
    const redirect = (this.#redirect = testHooks.redirect ?? this.#redirect);
    let cluster = this.#clusters.get(redirect);
    cluster ??= redirect
      ? new Cluster({ ...this.#settings, fetch: undefined }, { origins: redirect.map((each) => `http://${each}`) })
      : new Cluster(this.#settings, routeOf(this.#options));
    this.#clusters.set(redirect, cluster);
    return cluster;
  }
}

function withinOne<T>(holds: Holds, work: Work<T>): Promise<T> {
  return Grant.within(holds, ([grant]) => work(grant as Grant));
}

function checkWork(work: unknown, call: string, plainCall: string): void {
  if (typeof work !== 'function') throw new UsageError(`the last argument of ${call} must be a function`);
  if (isGenerator(work)) {
    throw new UsageError(`a generator's body would run after the grant has ended; call ${plainCall} in it`);
  }
}
