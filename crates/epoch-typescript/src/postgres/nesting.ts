// Keeps a call from waiting forever for a transaction that is itself awaiting the call.
//
// An admitted transaction locks its fence. If it awaits a second admission on another connection, PostgreSQL
// sees no deadlock, and keepalives hold the scope forever. The only symptom is that the transaction sends
// nothing while the call waits.
//
// The async context cannot prove such a deadlock: a block need not await a call that it starts, and a queue
// can run a call in another caller's context. So the context is used only to shorten the wait.

import { AsyncLocalStorage } from 'node:async_hooks';
import { after, nowMs, pause } from '../clock.js';
import { type EpochError, Unavailable, UsageError } from '../errors.js';
import type { Lease } from '../lease.js';
import type { TransactionIdentity } from './guard.js';
import type { Database } from './types.js';
import type { Watch } from './watch.js';

/** How long a call waits for an idle transaction. Tests shorten these. */
export const idleLimitsMs = {
  /**
   * The limit for a call from inside the transaction's block. It exceeds the guard's default `patience`,
   * after which a successor treats a transaction as stalled.
   */
  inside: 5000,
  /**
   * The limit for a call from outside the transaction's block. Such a call is more likely to be merely concurrent
   * with the transaction, and not deadlocked.
   */
  beside: 30_000,
};
const POLL_MS = 250;

export interface Admitted {
  lease: Lease;
  watch: Watch;
  identity: TransactionIdentity;
  /** The pool or connection that was passed to `grant.transaction`. */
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
  const open = admitted.getOrInsertComputed(lease, () => new Map());
  if (open.has(watch)) return;
  open.set(watch, transaction);
  void watch.ended.then(() => open.delete(watch));
}

/** Whether a call could have to wait for a transaction that runs the caller's code: for its lock or its connection. */
export function mayNest(lease: Lease): boolean {
  return Boolean(admitted.get(lease)?.size) || openBlocks().length > 0;
}

function isOpen({ lease, watch }: Admitted): boolean {
  return admitted.get(lease)?.has(watch) ?? false;
}

function openBlocks(): Admitted[] {
  return enclosing.getStore()?.filter(isOpen) ?? [];
}

/** Tracks one call's wait for a connection and for the fence's lock. Construct it in the caller's async context. */
export class FenceWait {
  readonly #lease: Lease;
  readonly #db: Database | undefined;
  readonly #isBarrier: boolean;
  readonly #blocks = openBlocks();
  readonly #startedMs = nowMs();
  /** The call's own transaction. It is undefined until the call has a connection. */
  #identity: TransactionIdentity | undefined;
  #stall: EpochError | undefined;
  #cancelTimer: (() => void) | undefined;

  constructor(lease: Lease, db?: Database, { isBarrier = false } = {}) {
    this.#lease = lease;
    this.#db = db;
    this.#isBarrier = isBarrier;
  }

  /** Records the call's transaction. Call this before the statement that locks the fence. */
  arrive(identity: TransactionIdentity): void {
    this.#identity = identity;
  }

  /**
   * Returns a promise that rejects if the wait stalls. The waiting SQL statement cannot be cancelled, so if that
   * statement gets the lock later, `pass` throws the same error.
   */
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

  /** Call this once the fence is locked. Throws if `stalled` has already rejected, so that the failed call stops. */
  pass(): void {
    this.stop();
    if (this.#stall) throw this.#stall;
  }

  stop(): void {
    this.#cancelTimer?.();
  }

  /**
   * Waits in this process until the transaction that holds the fence ends. `grant.admit` uses this, because
   * the caller's ROLLBACK would queue behind a statement that waits in PostgreSQL.
   *
   * If the holder is busy and `mayDeadlock` returns true, this method returns early. The wait then continues
   * in PostgreSQL, which can detect the deadlock.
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

  #findStall(): EpochError | undefined {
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
    return this.#identity ? undefined : this.#findStarvation();
  }

  /** Returns an error if the call has no connection yet, and those who have the pool's may be waiting for this call. */
  #findStarvation(): EpochError | undefined {
    const limitMs = idleLimitsMs.beside;
    if (this.#blocks.some((block) => this.#hasWaited(block, limitMs))) {
      return new UsageError(
        `this call got no connection in ${limitMs} ms, and the transaction that it is inside may have the ` +
          "pool's last; call `await grant.admit(tx)` in that transaction, or make the call after it",
      );
    }
    if (!this.#isBarrier || this.#blocks.length > 0 || nowMs() - this.#startedMs < limitMs) return undefined;
    return new Unavailable(
      `the barrier of ${JSON.stringify(this.#lease.scope)} got no connection in ${limitMs} ms; workers that wait for ` +
        "the scope may have all of the pool's, so take a connection only inside the grant's block",
    );
  }

  /** Whether this call has waited for `limitMs`, and the given transaction was idle for all of that time. */
  #hasWaited({ watch }: Admitted, limitMs: number): boolean {
    const sinceMs = nowMs() - limitMs;
    return this.#startedMs <= sinceMs && watch.isIdleSince(sinceMs);
  }

  /**
   * Returns the grant's open transactions that may block this call, because they hold the fence's lock or a
   * connection that the call needs.
   */
  #holders(): Admitted[] {
    const own = this.#identity;
    const open = [...(admitted.get(this.#lease)?.values() ?? [])];
    if (!own) return open;
    return open.filter(
      ({ identity }) => own.database === identity.database && own.transactionId !== identity.transactionId,
    );
  }
}
