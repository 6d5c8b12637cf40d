// A `Hold` ties one grant's block to its session. The session outlasts the block while an admitted
// transaction is open.

import type { Delivery } from './attempts/delivery.js';
import type { TaskAttempt } from './attempts/task.js';
import { after } from './clock.js';
import type { Cluster } from './cluster.js';
import { type CallInDoubt, GrantLost } from './errors.js';
import { addHold, removeHold } from './holds.js';
import type { Lease } from './lease.js';
import { Session } from './session.js';
import type { GrantRequest } from './settings.js';
import { warn } from './warn.js';

/**
 * If a transaction is still open this long after its block has ended, the package warns. The caller has probably
 * forgotten to end it.
 */
const KEPT_WARNING_MS = 60_000;
const DAY_MS = 86_400_000;
const SETTLED = Promise.resolve();

export class Hold implements Lease {
  readonly scope: string;
  readonly guardSchema: string;
  readonly signal: AbortSignal;
  callInDoubt: CallInDoubt | undefined;
  isUnaware = false;
  abandonment: GrantLost | undefined;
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
  #refusal: GrantLost | undefined;
  #release: GrantLost | undefined;
  #transactions = 0;
  #markClosed: (() => void) | undefined;
  #cancelTimer: (() => void) | undefined;

  constructor(cluster: Cluster, request: GrantRequest, delivery: Delivery | undefined) {
    this.scope = request.scope;
    this.guardSchema = cluster.settings.guardSchema;
    this.#delivery = delivery;
    const attempt = delivery?.attemptFor?.(request.scope) ?? delivery?.attempt;
    this.#session = new Session(cluster, { ...request, attempt }, () => this.#review());
    this.signal = polling(this.#lost.signal, () => this.loss());
    this.closed = new Promise((resolve) => (this.#markClosed = resolve));
    addHold(this);
  }

  get session(): Session {
    return this.#session;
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
    return this.#transactions > 0 || this.#session.request.lockDelayMs > 0;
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

  async beforeOpen(): Promise<void> {
    await this.#delivery?.beforeOpen?.(this.#session.cluster);
  }

  recordWrite(intent: string, isReplayed: boolean): void {
    this.#delivery?.recordWrite?.(this.scope, intent, isReplayed);
  }

  /** Registers the hold with its attempt, so that the grant is lost when the attempt ends. */
  handOut(): this {
    this.#delivery?.holds.add(this);
    return this;
  }

  /**
   * Marks the grant as lost because its attempt has ended. The scope stays held while the block's work still runs.
   */
  abandon(): void {
    const message = `the grant of ${JSON.stringify(this.scope)} has outlived its attempt; await its work in the job`;
    this.abandonment = this.realLoss() ?? new GrantLost(message, { scope: this.scope, epoch: this.epoch });
    this.#review();
  }

  /** Returns `AttemptReplaced` if `error` is a loss and a higher attempt has begun. Otherwise returns `error`. */
  explain(error: unknown): Promise<unknown> {
    return this.#delivery?.explain(this.#session.cluster, error) ?? Promise.resolve(error);
  }

  progress(): void {
    this.#session.cell.advance();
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

  /** Ends the block. Resolves when the scope is released, or at once if an open transaction keeps the scope held. */
  async end(when: string): Promise<void> {
    const scope = JSON.stringify(this.scope);
    this.#delivery?.holds.delete(this);
    if (!this.#release) {
      const detail = { scope: this.scope, epoch: this.epoch };
      this.#release = new GrantLost(`the grant of ${scope} was released ${when}; take a new grant`, detail);
      this.#review();
    }
    if (this.state === 'closing') await this.closed;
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
    this.state = 'closing';
    void this.#session.close(loss).then(() => {
      removeHold(this);
      this.#markClosed?.();
      // Drop these references. Promises and timers retain their async context, and with it the previous job's grant.
      this.closed = SETTLED;
      this.#markClosed = undefined;
      this.#cancelTimer = undefined;
    });
  }
}

/**
 * Makes every read of `signal` call `poll` first. Code then sees a loss even if it has not yielded to the event
 * loop since the loss.
 */
function polling(signal: AbortSignal, poll: () => unknown): AbortSignal {
  for (const name of ['aborted', 'reason', 'throwIfAborted']) {
    const get = (): unknown => {
      poll();
      return Reflect.get(Object.getPrototypeOf(signal) as object, name, signal);
    };
    Object.defineProperty(signal, name, { get, configurable: true });
  }
  return signal;
}
