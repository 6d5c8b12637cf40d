// A `Hold` ties one grant's block to its session. The session outlasts the block while an admitted
// transaction is open.

import { shared } from './attempts/ambient.js';
import type { Delivery } from './attempts/delivery.js';
import { ASK_MS, replacementFor } from './attempts/replacement.js';
import type { TaskAttempt } from './attempts/task.js';
import { after } from './clock.js';
import type { Cluster } from './cluster.js';
import { AttemptReplaced, GrantLost, UsageError } from './errors.js';
import { BlockCalls } from './gateway/block-calls.js';
import { formatHandle } from './handle.js';
import type { Lease } from './lease.js';
import { Session } from './session.js';
import type { GrantRequest } from './settings.js';
import { onAbort, polling } from './signals.js';
import { requireNamedBarriers, runIdOf, type Step, taskOf } from './step.js';
import type { ChainDocuments } from './trust-chain.js';
import { warn } from './warn.js';

/**
 * If a transaction is still open this long after its block has ended, the package warns. The caller has probably
 * forgotten to end it.
 */
const KEPT_WARNING_MS = 60_000;
const DAY_MS = 86_400_000;
const SETTLED = Promise.resolve();

export class Hold implements Lease {
  readonly guardSchema: string;
  readonly needsBarriers: boolean;
  readonly signal: AbortSignal;
  readonly gatewayCalls = new BlockCalls();
  isUnaware = false;
  hasUnstableTask = false;
  isDetached = false;
  firstEpoch = 0;
  readonly intentUser: object;
  readonly dismissal: AbortSignal | undefined;
  /**
   * Whether a method has already thrown the loss. If disposal threw it again, the user would get a `SuppressedError`.
   */
  hasThrown = false;
  /** Settles when the scope has been released, or when the package has left the session to expire. */
  closed: Promise<void>;
  state: 'open' | 'kept' | 'closing' = 'open';
  readonly #session: Session;
  readonly #delivery: Delivery | undefined;
  readonly #lost = new AbortController();
  readonly #dismissed: AbortController | undefined;
  #stopListening: (() => void) | undefined;
  #abandonment: GrantLost | undefined;
  #refusal: GrantLost | undefined;
  #release: GrantLost | undefined;
  #transactions = 0;
  #markClosed: (() => void) | undefined;
  #cancelTimer: (() => void) | undefined;

  constructor(cluster: Cluster, request: GrantRequest, delivery: Delivery | undefined, step?: Step) {
    this.guardSchema = cluster.settings.guardSchema;
    this.needsBarriers = request.needsBarriers;
    this.#delivery = delivery;
    const attempt = delivery?.attemptFor?.(request.scope) ?? delivery?.attempt;
    const numbered = step && { ...step, attempt: step.attempt ?? attempt?.attempt };
    this.intentUser = delivery?.attempt ?? this;
    if (step?.attempt !== undefined && step.attempt !== attempt?.attempt) {
      this.intentUser = shared({ task: taskOf(step), attempt: step.attempt });
    }
    this.#session = new Session(cluster, { ...request, attempt }, numbered, () => this.#review());
    this.signal = polling(this.#lost.signal, () => this.loss());
    this.closed = new Promise((resolve) => (this.#markClosed = resolve));
    const givenUp = delivery?.deadline?.signal;
    if (givenUp ?? step) this.#dismissed = new AbortController();
    this.dismissal = this.#dismissed?.signal;
    this.#stopListening = givenUp && onAbort(givenUp, () => this.dismiss(givenUp.reason as GrantLost));
  }

  get session(): Session {
    return this.#session;
  }

  get scope(): string {
    return this.#session.scope;
  }

  get isStep(): boolean {
    return this.#session.step !== undefined;
  }

  get runId(): string {
    return runIdOf(this.#session.handle);
  }

  get task(): string | undefined {
    const { step } = this.#session;
    return step ? taskOf(step) : this.attempt?.task;
  }

  get abandonment(): GrantLost | undefined {
    // Each read of the deadline's signal checks the clock.
    const givenUp = this.#delivery?.deadline?.signal;
    if (givenUp?.aborted && !this.#abandonment) this.dismiss(givenUp.reason as GrantLost);
    return this.#abandonment;
  }

  get holder(): string {
    return this.#session.holder;
  }

  get attempt(): TaskAttempt | undefined {
    return this.#delivery?.attempt;
  }

  get epoch(): number {
    return this.#session.epoch;
  }

  get incarnation(): string {
    return this.#session.incarnation;
  }

  /** Whether a write may still be in flight if the process exits now. The session is then left to expire. */
  get needsExpiry(): boolean {
    return !this.#session.isKept && (this.#transactions > 0 || this.#session.request.lockDelayMs > 0);
  }

  /** Acquires or resumes the grant. */
  async begin(): Promise<void> {
    if (!this.isStep) await this.#delivery?.beforeOpen?.(this.#session.cluster);
    await this.#session.begin();
    this.firstEpoch = this.epoch;
  }

  /** Returns a hold for each further scope that `begin` has acquired together with this one. */
  split(): Hold[] {
    this.signal.throwIfAborted();
    const { cluster, request } = this.#session;
    return (request.allOf?.slice(1) ?? []).map(() => {
      const hold = new Hold(cluster, request, this.#delivery);
      hold.#session.join(this.#session);
      hold.firstEpoch = hold.epoch;
      return hold;
    });
  }

  follow(refusedEpoch: number): Promise<boolean> {
    return this.#session.follow(refusedEpoch);
  }

  /** Asks whether a step is still wanted, if its end is about to complete a job's attempt. */
  async confirmStep(): Promise<void> {
    if (this.#delivery && !this.loss()) await this.#session.follow(this.epoch, ASK_MS);
  }

  certificate(): string {
    return this.#session.certificate;
  }

  proof(method: string, url: string, certificate: string): string | undefined {
    return this.#session.key?.proof(method, url, certificate);
  }

  certify(): Promise<string> {
    return this.#session.certify();
  }

  answer(challenge: string): Promise<string> {
    return this.#session.certifyFor([challenge]);
  }

  fetchChain(): Promise<string> {
    return this.#session.cluster.fetchChain();
  }

  currentChain(): Promise<ChainDocuments | undefined> {
    return this.#session.cluster.chain.current();
  }

  loss(): GrantLost | undefined {
    return this.realLoss() ?? this.#release;
  }

  realLoss(): GrantLost | undefined {
    return this.#refusal ?? this.abandonment ?? (this.isUnaware ? undefined : this.#session.loss());
  }

  lose(cause: GrantLost): void {
    if (cause !== this.#release) this.#refusal ??= cause;
    // Do not set `hasThrown` for a gateway's refusal, because an SDK may swallow that error before the user sees
    // it.
    this.hasThrown ||= !('gateway' in cause.detail);
    this.#review();
  }

  recordWrite(intent: string, isReplayed: boolean): void {
    this.#delivery?.recordWrite?.(this.scope, intent, isReplayed);
  }

  /** Registers the hold with its attempt, so that the grant is lost when the attempt ends. */
  handOut(): void {
    this.#delivery?.holds.add(this);
  }

  /**
   * Marks the grant as lost because its attempt has ended. The scope stays held while the block's work still runs.
   */
  abandon(): void {
    const message = `the grant of ${JSON.stringify(this.scope)} has outlived its attempt; await its work in the job`;
    this.#abandonment = this.realLoss() ?? new GrantLost(message, { scope: this.scope, epoch: this.epoch });
    this.#review();
  }

  /** Ends the grant because the attempt is over, without waiting for the block, which may hang. */
  dismiss({ message, detail }: GrantLost): void {
    if (this.#dismissed?.signal.aborted || this.state === 'closing') return;
    const loss = new GrantLost(message, { ...detail, scope: this.scope, epoch: this.epoch });
    this.#abandonment = loss;
    this.#lost.abort(this.loss());
    this.#dismissed?.abort(loss);
    // A lock delay protects a resource that cannot refuse the block's late write, and only an expiry starts it. A
    // given-up step sends no last keepalive either.
    const mustExpire = this.epoch > 0 && this.#session.request.lockDelayMs > 0;
    if (mustExpire || this.#session.isKept) this.#session.stop(loss);
    this.#review();
    if (!mustExpire) this.#close(loss);
  }

  /** Returns `AttemptReplaced` if `error` is a loss and a higher attempt or later step has begun, and else `error`. */
  explain(error: unknown): Promise<unknown> {
    if (this.isStep) return Promise.resolve(this.#explainAsStep(error));
    return this.#delivery?.explain(this.#session.cluster, error) ?? Promise.resolve(error);
  }

  #explainAsStep(error: unknown): unknown {
    const loss = this.#session.loss();
    // Before it has an epoch, a step's error is the answer to its resume.
    this.#tellAttempt(this.epoch === 0 ? error : loss);
    const isPlainLoss = error instanceof GrantLost && !(error instanceof AttemptReplaced);
    if (!isPlainLoss || !(loss instanceof AttemptReplaced)) return error;
    return error === this.#refusal || error.detail.scope === this.scope ? replacementFor(loss, error) : error;
  }

  progress(): void {
    this.#session.progress();
  }

  keepFor(ended: Promise<unknown>): void {
    const count = () => {
      this.#transactions--;
      this.#review();
    };
    this.#transactions++;
    ended.then(count, count);
  }

  /** Keeps the process running until the grant ends, because a block may be waiting only for the grant's loss. */
  keepProcessRunning(): void {
    if (this.loss()) return;
    this.#cancelTimer?.();
    this.#cancelTimer = after(DAY_MS, () => this.keepProcessRunning());
  }

  /** Ends the block without releasing the scope, and returns the handle with which a later step resumes the grant. */
  async detach(): Promise<string> {
    const { request } = this.#session;
    if (request.allOf) {
      throw new UsageError(
        'a grant that was acquired together with others cannot be detached, because they share a session; ' +
          'acquire its scope on its own',
      );
    }
    if (request.stallLimitMs !== undefined) {
      throw new UsageError(
        'a grant with a stallLimit cannot be detached, because nothing reports progress between its steps; ' +
          "omit stallLimit, and limit each step's time in your engine",
      );
    }
    if (request.proof) {
      throw new UsageError('a grant with a proof cannot be detached, as its key stays in this process; omit proof');
    }
    const ending = this.loss() ?? this.gatewayCalls.failure;
    if (ending) throw ending;
    requireNamedBarriers(request);
    this.#session.isKept = true;
    this.isDetached = true;
    await this.#end('was detached; resume its handle');
    return formatHandle(this.#session.handle);
  }

  /**
   * Ends the block as `end` does, but also releases a resumed grant. A step that has lost the grant does not release
   * it, because the step's retry or a later step may be using the session.
   */
  async release(when: string): Promise<void> {
    if (!this.#session.isKept || this.isDetached || this.realLoss()) return this.end(when);
    this.#session.isKept = false;
    const earlierEnd = this.state === 'closing' ? this.#release : undefined;
    await this.end(when);
    if (earlierEnd) await this.#session.end(earlierEnd);
  }

  /** Ends the block. Resolves when the scope is released, or at once if an open transaction keeps the scope held. */
  end(when: string): Promise<void> {
    const isKept = this.#session.isKept;
    return this.#end(isKept ? `was left ${when}; resume its handle again` : `was released ${when}; take a new grant`);
  }

  async #end(how: string): Promise<void> {
    const scope = JSON.stringify(this.scope);
    this.#delivery?.holds.delete(this);
    if (!this.#release) {
      const detail = { scope: this.scope, epoch: this.epoch };
      this.#release = new GrantLost(`the grant of ${scope} ${how}`, detail);
      this.#review();
    }
    if (this.state === 'closing') await this.closed;
  }

  /** Tells the enclosing attempt that it was replaced, if the step has its number and `cause` names a higher one. */
  #tellAttempt(cause: unknown): void {
    const isOwn = this.#session.step?.attempt === this.attempt?.attempt;
    if (isOwn && cause instanceof AttemptReplaced && cause.replacedBy) this.#delivery?.replaceStep(cause.replacedBy);
  }

  #review(): void {
    const loss = this.loss();
    if (!loss) return;
    // Abort the signal first: the work must stop before the cluster can grant the scope to another holder.
    this.#lost.abort(loss);
    this.#cancelTimer?.();
    if (!this.#release || this.state === 'closing') return;
    const scope = JSON.stringify(this.scope);
    if (this.#transactions > 0 && loss === this.#release) {
      const message = `${scope} is still held after its block, for an open transaction; commit that or roll it back`;
      this.state = 'kept';
      this.#cancelTimer = after(KEPT_WARNING_MS, () => warn(message), true);
      return;
    }
    if (this.state === 'kept' && this.#transactions > 0) warn(`before its transaction ended, ${loss.message}`);
    this.#close(loss);
  }

  #close(cause: GrantLost): void {
    if (this.state === 'closing') return;
    this.state = 'closing';
    this.#stopListening?.();
    this.#stopListening = undefined;
    void this.#session.end(cause).then(() => {
      this.#markClosed?.();
      // Drop these references. Promises and timers retain their async context, and with it the previous job's grant.
      this.closed = SETTLED;
      this.#markClosed = undefined;
      this.#cancelTimer = undefined;
    });
  }
}
