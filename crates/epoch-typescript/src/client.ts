// The client, which connects to a cluster and acquires scopes.

import { acquire } from './acquire.js';
import { ambientDelivery, deliveryOf, optionsFor, refuseLeftoverWork } from './attempts/ambient.js';
import { Cluster } from './cluster.js';
import { UsageError } from './errors.js';
import { Grant } from './grant.js';
import { parseHandle } from './handle.js';
import { Hold } from './hold.js';
import { allHolds } from './holds.js';
import type { ConnectOptions, GrantOptions, ResumeOptions } from './options.js';
import { listRecords, readRecord, type RecordInfo, type ScopeRecord } from './records.js';
import { type GrantRequest, requestOf, resumeRequestOf, routeOf, type Settings, settingsOf } from './settings.js';
import { requireNamedBarriers, type Step, stepOf } from './step.js';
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
    return new Grant(await this.#acquire(scope, options));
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
    return Grant.within(await this.#acquire(scope, options), work);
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
    return new Grant(await this.#resume(handle, options));
  }

  /** Resumes a grant while `work` runs, and makes it the `currentGrant()` of `work`. It does not release the grant. */
  async withResumed<T>(handle: string, options: ResumeOptions, work: Work<T>): Promise<T> {
    // Check the options first, so that a call without them names what it lacks.
    stepOf(parseHandle(handle), options);
    checkWork(work, 'withResumed()', 'client.resume()');
    return Grant.within(await this.#resume(handle, options), work);
  }

  /** Releases a detached grant. Steps that still run lose it. Returns false if its session had already ended. */
  async release(handle: string): Promise<boolean> {
    const path = `/v1/sessions/${parseHandle(handle).sessionId}`;
    return (await this.#open().call<{ closed: boolean }>({ method: 'DELETE', path })).body.closed;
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

  #acquire(scope: string, options: GrantOptions): Promise<Hold> {
    return this.#take(requestOf(scope, options, this.#settings), options);
  }

  #resume(handle: string, options: ResumeOptions): Promise<Hold> {
    const step = stepOf(parseHandle(handle), options);
    const request = resumeRequestOf(step.handle, options, this.#settings);
    requireNamedBarriers(request);
    return this.#take(request, options, step);
  }

  /** Acquires a scope, or resumes it for `step`. */
  async #take(request: GrantRequest, options: GrantOptions, step?: Step): Promise<Hold> {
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
    const hold = new Hold(cluster, request, delivery, step);
    await acquire(hold, options.signal);
    const current = ambient ? ambientDelivery() : delivery;
    if (!delivery || (current?.state === 'running' && !delivery.deadline?.signal.aborted)) return hold.handOut();
    // The attempt or its block ended during the wait, so the caller is either the next job or abandoned work.
    // Release the grant and start over, so that the checks above apply again.
    await hold.end('before it was handed out');
    return this.#take(request, ambient ? options : { ...options, ...optionsFor(delivery) }, step);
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
