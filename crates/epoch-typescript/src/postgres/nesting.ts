// Keeps a call from waiting for the transaction that it was made in.
//
// An admitted transaction locks its fence. If it awaits a second admission on another connection,
// PostgreSQL sees no deadlock, and keepalives hold the scope for good. Transactions that run side
// by side, or in two databases, must still work.
//
// The async context shows whether a call is inside `grant.transaction`. Nothing shows that for a
// transaction of the caller's own, so there the sign is that it sends nothing while the call waits.

import { AsyncLocalStorage } from 'node:async_hooks';
import { after, nowMs, pause } from '../clock.js';
import { UsageError } from '../errors.js';
import type { Lease } from '../lease.js';
import type { Loan } from './drivers/loan.js';
import type { Place } from './guard.js';
import type { Database } from './types.js';
import type { Watch } from './watch.js';

/** Longer than the guard's default patience, after which a successor takes a transaction for stalled. */
const STALL_MS = 5000;
const POLL_MS = 50;

interface Block {
  lease: Lease;
  db: Database;
  place: Place;
  loan: Loan;
}

const enclosing = new AsyncLocalStorage<Block[]>();
/** The open transactions that `grant.admit` has admitted. */
const admitted = new WeakMap<Lease, Map<Watch, Place>>();

export function runInside<T>(block: Block, work: () => T): T {
  return enclosing.run([block, ...openBlocks()], work);
}

export function addAdmitted(lease: Lease, watch: Watch, place: Place): void {
  const open = admitted.get(lease) ?? new Map<Watch, Place>();
  admitted.set(lease, open);
  open.set(watch, place);
  void watch.ended.then(() => open.delete(watch));
}

function openBlocks(): Block[] {
  return enclosing.getStore()?.filter(({ loan }) => loan.isOpen) ?? [];
}

/** One call's wait for a connection and for the fence. Make it in the caller's async context. */
export class FenceWait {
  readonly #lease: Lease;
  readonly #blocks = openBlocks();
  readonly #startedMs = nowMs();
  /** Undefined until the call has a connection. */
  #place: Place | undefined;
  #stall: UsageError | undefined;
  #cancelTimer: (() => void) | undefined;

  constructor(lease: Lease, db?: Database) {
    this.#lease = lease;
    this.#refuseInside((block) => block.db === db);
  }

  /** Call it before the statement that locks the fence. */
  arrive(place: Place): void {
    this.#place = place;
    this.#refuseInside((block) => this.#mayWaitFor(block.place));
  }

  /** Rejects if the wait stalls. The statement cannot be recalled, so `pass` then throws too. */
  stalled(): Promise<never> {
    return new Promise((_, reject) => {
      const check = () => {
        this.#stall = this.#findStall();
        if (this.#stall) reject(this.#stall);
        else this.#cancelTimer = after(POLL_MS, check);
      };
      this.#cancelTimer = after(STALL_MS, check);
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
   * For a transaction of the caller's, whose ROLLBACK would queue behind a waiting statement. Once
   * the other transaction moves, the wait must be in PostgreSQL, which can then find a deadlock.
   */
  async untilOthersMove(): Promise<void> {
    for (;;) {
      const idle = this.#idleSince(this.#startedMs);
      if (!idle) return;
      const stall = this.#findStall();
      if (stall) throw stall;
      await pause(POLL_MS, { event: idle.ended });
    }
  }

  #refuseInside(conflicts: (block: Block) => boolean): void {
    if (!this.#blocks.some((block) => block.loan.isOpen && block.lease === this.#lease && conflicts(block))) return;
    throw new UsageError(
      `this call is inside a transaction that has locked the fence of ${JSON.stringify(this.#lease.scope)}, ` +
        "and would wait for it forever; use that transaction's `tx`, or make the call after it",
    );
  }

  #findStall(): UsageError | undefined {
    const sinceMs = nowMs() - STALL_MS;
    if (this.#startedMs > sinceMs) return undefined;
    if (this.#idleSince(sinceMs)) {
      const scope = JSON.stringify(this.#lease.scope);
      return new UsageError(
        `this call has waited ${STALL_MS} ms for an idle transaction that admitted ${scope}, ` +
          "and is probably inside it; use that transaction's `tx`, or make the call after it",
      );
    }
    if (this.#place || !this.#blocks.some(({ loan }) => loan.isOpen)) return undefined;
    return new UsageError(
      `this call got no connection in ${STALL_MS} ms, and the transaction that it is inside may have the pool's last; ` +
        'call `await grant.admit(tx)` in that transaction, or make the call after it',
    );
  }

  #idleSince(timeMs: number): Watch | undefined {
    const open = [...(admitted.get(this.#lease) ?? [])];
    return open.find(([watch, place]) => this.#mayWaitFor(place) && watch.isIdleSince(timeMs))?.[0];
  }

  #mayWaitFor(other: Place): boolean {
    const own = this.#place;
    return !own || (own.database === other.database && own.transactionId !== other.transactionId);
  }
}
