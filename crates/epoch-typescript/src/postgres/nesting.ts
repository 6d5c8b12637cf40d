// Keeps a call from waiting for good for a transaction that awaits it.
//
// An admitted transaction locks its fence. If it awaits a second admission on another connection,
// PostgreSQL sees no deadlock, and keepalives hold the scope for good. The only sign is that the
// transaction sends nothing while the call waits.
//
// The async context proves nothing: a block need not await a call that it starts, and a queue runs
// a call in another's context. So the context only shortens the wait.

import { AsyncLocalStorage } from 'node:async_hooks';
import { after, nowMs, pause } from '../clock.js';
import { UsageError } from '../errors.js';
import type { Lease } from '../lease.js';
import type { TransactionIdentity } from './guard.js';
import type { Database } from './types.js';
import type { Watch } from './watch.js';

/** How long a call waits for an idle transaction. Tests shorten these. */
export const idleLimitsMs = {
  /** Longer than the guard's default patience, after which a successor takes a transaction for stalled. */
  inside: 5000,
  /** Without a sign that the call is inside, it more likely just runs beside the transaction. */
  beside: 30_000,
};
const POLL_MS = 250;

export interface Admitted {
  lease: Lease;
  watch: Watch;
  identity: TransactionIdentity;
  /** What `grant.transaction` was given. */
  db?: Database;
}

const enclosing = new AsyncLocalStorage<Admitted[]>();
/** Each grant's open transactions. */
const admitted = new WeakMap<Lease, Map<Watch, Admitted>>();

export function runInside<T>(block: Admitted, work: () => T): T {
  addAdmitted(block);
  return enclosing.run([block, ...openBlocks()], work);
}

export function addAdmitted(transaction: Admitted): void {
  const { lease, watch } = transaction;
  const open = admitted.get(lease) ?? new Map<Watch, Admitted>();
  admitted.set(lease, open);
  if (open.has(watch)) return;
  open.set(watch, transaction);
  void watch.ended.then(() => open.delete(watch));
}

function isOpen({ lease, watch }: Admitted): boolean {
  return admitted.get(lease)?.has(watch) ?? false;
}

function openBlocks(): Admitted[] {
  return enclosing.getStore()?.filter(isOpen) ?? [];
}

/** One call's wait for a connection and for the fence. Make it in the caller's async context. */
export class FenceWait {
  readonly #lease: Lease;
  readonly #db: Database | undefined;
  readonly #blocks = openBlocks();
  readonly #startedMs = nowMs();
  /** Undefined until the call has a connection. */
  #identity: TransactionIdentity | undefined;
  #stall: UsageError | undefined;
  #cancelTimer: (() => void) | undefined;

  constructor(lease: Lease, db?: Database) {
    this.#lease = lease;
    this.#db = db;
  }

  /** Call it before the statement that locks the fence. */
  arrive(identity: TransactionIdentity): void {
    this.#identity = identity;
  }

  /** Rejects if the wait stalls. The statement cannot be recalled, so `pass` then throws too. */
  stalled(): Promise<never> {
    return new Promise((_, reject) => {
      const check = () => {
        this.#stall = this.#findStall();
        if (this.#stall) reject(this.#stall);
        else this.#cancelTimer = after(POLL_MS, check);
      };
      this.#cancelTimer = after(idleLimitsMs.inside, check);
    });
  }

  /** Call it when the fence is locked. A call that was reported as failed must not go on. */
  pass(): void {
    this.stop();
    if (this.#stall) throw this.#stall;
  }

  stop(): void {
    this.#cancelTimer?.();
  }

  /**
   * For a transaction of the caller's, whose ROLLBACK would queue behind a waiting statement. If the
   * holder is busy and `mayDeadlock`, the wait must go on in PostgreSQL, which can then find that.
   */
  async untilHolderEnds(mayDeadlock: () => Promise<boolean>): Promise<void> {
    const [holder] = this.#holders();
    while (holder && isOpen(holder)) {
      const stall = this.#findStall();
      if (stall) throw stall;
      await pause(POLL_MS, { event: holder.watch.ended });
      if (isOpen(holder) && !holder.watch.isIdleSince(nowMs()) && (await mayDeadlock())) return;
    }
  }

  #findStall(): UsageError | undefined {
    for (const holder of this.#holders()) {
      const isSameDatabase = this.#identity !== undefined || holder.db === this.#db;
      const limitMs = isSameDatabase && this.#blocks.includes(holder) ? idleLimitsMs.inside : idleLimitsMs.beside;
      if (!this.#hasWaited(holder, limitMs)) continue;
      return new UsageError(
        `this call has waited ${limitMs} ms for an idle transaction that admitted ` +
          `${JSON.stringify(this.#lease.scope)}; if that awaits this call, it would wait for it forever, ` +
          "so use that transaction's `tx`, or make the call after it",
      );
    }
    if (this.#identity || !this.#blocks.some((block) => this.#hasWaited(block, idleLimitsMs.beside))) return undefined;
    return new UsageError(
      `this call got no connection in ${idleLimitsMs.beside} ms, and the transaction that it is inside may have the ` +
        "pool's last; call `await grant.admit(tx)` in that transaction, or make the call after it",
    );
  }

  /** Whether this call has waited that long, and the transaction was idle all the while. */
  #hasWaited({ watch }: Admitted, limitMs: number): boolean {
    const sinceMs = nowMs() - limitMs;
    return this.#startedMs <= sinceMs && watch.isIdleSince(sinceMs);
  }

  /** The grant's transactions that have the fence, or may have the connection, which this call needs. */
  #holders(): Admitted[] {
    const own = this.#identity;
    const open = [...(admitted.get(this.#lease)?.values() ?? [])];
    if (!own) return open;
    return open.filter(
      ({ identity }) => own.database === identity.database && own.transactionId !== identity.transactionId,
    );
  }
}
