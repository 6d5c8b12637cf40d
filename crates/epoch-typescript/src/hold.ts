// A block's hold on a session. The session outlasts the block while an admitted transaction is open.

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

/** A transaction that outlasts its block for so long was probably forgotten. */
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
  /** Whether a call has thrown what the block's end would. Throwing it twice gives a `SuppressedError`. */
  hasThrown = false;
  /** Settles when the scope is free, or is left to its TTL. */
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
    this.#session = new Session(cluster, { ...request, attempt: delivery?.attempt }, () => this.#review());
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

  /** Whether a write may still be on its way if the process ends now. */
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
    // An SDK may swallow a gateway's refusal.
    this.hasThrown ||= !('gateway' in cause.detail);
    this.#review();
  }

  /** From now on, the attempt's end is a loss. */
  handOut(): this {
    this.#delivery?.holds.add(this);
    return this;
  }

  /** The scope stays held until the block ends, since its work still runs. */
  abandon(): void {
    const message = `the grant of ${JSON.stringify(this.scope)} has outlived its attempt; await its work in the job`;
    this.abandonment = this.realLoss() ?? new GrantLost(message, { scope: this.scope, epoch: this.epoch });
    this.#review();
  }

  /** Gives `AttemptReplaced` for a loss that a higher attempt explains, and any other error as it is. */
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

  /** A block may wait for nothing but the loss, so it keeps the process running. */
  keepProcessRunning(): void {
    if (this.loss()) return;
    this.#cancelTimer?.();
    this.#cancelTimer = after(DAY_MS, () => this.keepProcessRunning());
  }

  /** Returns when the scope is free, or is kept for a transaction. */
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
    // Work must stop before the cluster can grant the scope to another.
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
      // Promises and timers keep the async context that made them, and so the grant of the job before.
      this.closed = SETTLED;
      this.#markClosed = undefined;
      this.#cancelTimer = undefined;
    });
  }
}

/** Makes a signal poll before it answers, so that it is right in code that has not yielded since the loss. */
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
