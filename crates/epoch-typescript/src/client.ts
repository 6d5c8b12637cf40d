// The client, which connects to a cluster and acquires scopes.

import { acquire } from './acquire.js';
import { ambientDelivery, deliveryOf, optionsFor, refuseLeftoverWork } from './attempts/ambient.js';
import { Cluster } from './cluster.js';
import { reissueDetached, releaseDetached } from './detached.js';
import { UsageError } from './errors.js';
import { Grant } from './grant.js';
import { formatHandle, type Handle, parseHandle } from './handle.js';
import { Hold } from './hold.js';
import { allHolds } from './holds.js';
import type { ConnectOptions, GrantOptions, ResumeOptions } from './options.js';
import { listRecords, readRecord, type RecordInfo, type ScopeRecord } from './records.js';
import { requestOf, resumeRequestOf, routeOf, type Settings, settingsOf } from './settings.js';
import { testHooks } from './test-hooks.js';
import { checkScope, isGenerator } from './values.js';

type Work<T> = (grant: Grant) => T | PromiseLike<T>;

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
    return new Grant(await this.#take({ scope }, options));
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
    return Grant.within(await this.#take({ scope }, options), work);
  }

  /**
   * Continues a grant that an earlier step has detached, with the same epoch. Throws `GrantLost` if that grant has
   * ended: this call never acquires.
   *
   * The end of an `await using` block, of the client or of the process only stops this step's renewal. To free the
   * scope, call `g.release()` or `client.release(handle)`.
   *
   * The grant's `task` and `attempt` are this step's. With an attempt, each guarded transaction asks the cluster
   * whether a higher attempt has begun, so it fails while the cluster does not answer.
   */
  async resume(handle: string, options: ResumeOptions = {}): Promise<Grant> {
    return new Grant(await this.#take(parseHandle(handle), options));
  }

  /** Resumes a grant while `work` runs, and makes it the `currentGrant()` of `work`. It does not release the grant. */
  withResumed<T>(handle: string, work: Work<T>): Promise<T>;
  withResumed<T>(handle: string, options: ResumeOptions | undefined, work: Work<T>): Promise<T>;
  async withResumed<T>(handle: string, ...rest: [Work<T>] | [ResumeOptions | undefined, Work<T>]): Promise<T> {
    const [options = {}, work] = rest.length === 1 ? [{}, rest[0]] : rest;
    checkWork(work, 'withResumed()', 'client.resume()');
    return Grant.within(await this.#take(parseHandle(handle), options), work);
  }

  /** Releases a detached grant. Steps that still run lose it. Returns false if its session had already ended. */
  async release(handle: string): Promise<boolean> {
    return releaseDetached(this.#open(), parseHandle(handle));
  }

  /** @internal Moves a detached grant to the next epoch, and returns the new handle. */
  async reissue(handle: string, options: GrantOptions, requestId: number): Promise<string> {
    const old = parseHandle(handle);
    const request = requestOf(old.scope, options, this.#settings);
    return formatHandle(await reissueDetached(this.#open(), old, request, requestId));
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
   * Cancels this client's waits, and releases its scopes, except resumed ones. Blocks that are still running lose
   * their grants.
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

  /** Acquires a scope, or resumes a handle. */
  async #take(target: { scope: string } | Handle, options: GrantOptions): Promise<Hold> {
    const handle = 'sessionId' in target ? target : undefined;
    const settings = this.#settings;
    const request = handle ? resumeRequestOf(handle, options, settings) : requestOf(target.scope, options, settings);
    options.signal?.throwIfAborted();
    const cluster = this.#open();
    const ambient = request.attempt ? undefined : ambientDelivery();
    const given = request.attempt ?? settings.attempt;
    const delivery = ambient ?? (given && deliveryOf(given, options));
    delivery?.use(cluster, request.scope);
    if (delivery?.state === 'failed' || delivery?.deadline?.signal.aborted) throw await delivery.refusal(cluster);
    if (delivery?.state === 'returned') refuseLeftoverWork(delivery);
    if (!request.attempt && !ambient) refuseLeftoverWork();
    const hold = new Hold(cluster, request, delivery, handle);
    await acquire(hold, options);
    const current = ambient ? ambientDelivery() : delivery;
    if (!delivery || (current?.state === 'running' && !delivery.deadline?.signal.aborted)) return hold.handOut();
    // The attempt or its block ended during the wait, so the caller is either the next job or abandoned work.
    // Release the grant and start over, so that the checks above apply again.
    await hold.end('before it was handed out');
    return this.#take(target, ambient ? options : { ...options, ...optionsFor(delivery) });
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

function checkWork(work: unknown, call: string, plainCall: string): void {
  if (typeof work !== 'function') throw new UsageError(`the last argument of ${call} must be a function`);
  if (isGenerator(work)) {
    throw new UsageError(`a generator's body would run after the grant has ended; call ${plainCall} in it`);
  }
}
