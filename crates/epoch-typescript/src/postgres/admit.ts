// Calls the guard inside a transaction that the caller begins and ends.

import { randomUUID } from 'node:crypto';
import { EpochError, UsageError } from '../errors.js';
import type { Lease } from '../lease.js';
import { onAbort } from '../signals.js';
import { bytes, checkIntent, checkOptions } from '../values.js';
import { findConnection, notATransaction } from './drivers/driver.js';
import { driverFor } from './drivers/index.js';
import { sqlState } from './failures.js';
import { EndedEarly, Guard, type TransactionIdentity } from './guard.js';
import { addAdmitted, FenceWait } from './nesting.js';
import type { Admission, Transaction, WriteOptions } from './types.js';
import { Watch } from './watch.js';
import { checkWrite, WRITE_OPTIONS } from './write.js';

const PENDING = 'epochd: this transaction cannot commit before the guard has answered; await each call of the grant';
const REFUSED = 'the epochd guard refused this transaction, and all of it was rolled back';
/** The SQLSTATE with which the cursor of `failAtCommit` fails. */
const UNDEFINED_OBJECT = '42704';
const BLOCKS_OTHERS = `SELECT EXISTS (SELECT FROM pg_catalog.pg_locks
  WHERE NOT granted AND pg_catalog.pg_backend_pid() = ANY (pg_catalog.pg_blocking_pids(pid)))::text`;

export function admit(lease: Lease, tx: Transaction, options: WriteOptions = {}): Promise<Admission> {
  return Noticed.run((isAwaited) => {
    checkOptions('admit', options, WRITE_OPTIONS);
    const write = checkWrite(lease, options);
    return guarded(lease, tx, isAwaited, async (guard, watch) => {
      const admission = await guard.admit(write);
      addAdmitted({ lease, watch, identity: guard.identity });
      void watch.ended.then(() => watch.hasFailedToEnd && guard.freeIntent());
      return admission;
    });
  });
}

export function finish(lease: Lease, tx: Transaction, intent: string, outcome: string | Uint8Array): Promise<void> {
  return Noticed.run((isAwaited) => {
    const checked = [checkIntent(intent), bytes('outcome', outcome)] as const;
    return guarded(lease, tx, isAwaited, (guard) => guard.finish(...checked));
  });
}

/**
 * Runs `call` in the caller's transaction. Until `call` has succeeded, any attempt to commit that transaction
 * fails.
 */
async function guarded<T>(
  lease: Lease,
  tx: Transaction,
  isAwaited: () => boolean,
  call: (guard: Guard, watch: Watch) => Promise<T>,
): Promise<T> {
  const driver = driverFor(tx);
  if (driver.isPool) throw notATransaction('this is a pool or a database', driver.admitExample);
  const cursor = `epochd_${randomUUID().replaceAll('-', '')}`;
  await driver.query(failAtCommit(cursor, PENDING)).catch((error: unknown) => {
    if (sqlState(error) !== UNDEFINED_OBJECT) throw error;
    throw notATransaction('the connection is not in a transaction', driver.admitExample);
  });
  if (!isAwaited()) {
    throw new UsageError(
      'grant.admit() or grant.finish() was not awaited, so its transaction cannot commit; add `await`',
    );
  }
  const connection = driver.connection() ?? (await findConnection(driver));
  const watch = Watch.of(connection);
  const query = watch.own(driver.query);
  const beforeLock = async (identity: TransactionIdentity) => {
    const wait = new FenceWait(lease);
    wait.arrive(identity);
    // Count as busy while waiting. Otherwise two transactions that wait for each other would each see the
    // other as idle.
    let markIdle = watch.busy();
    const mayDeadlock = async () => {
      // If this transaction was admitted earlier, another call may be waiting for it inside this process,
      // where PostgreSQL cannot see the wait.
      const isAwaitedByOthers = watch.isConfirmed || (await query(BLOCKS_OTHERS)) === 'true';
      markIdle = watch.busy();
      return isAwaitedByOthers;
    };
    await wait.untilHolderEnds(mayDeadlock).finally(() => markIdle());
  };
  return watch.inTurn(async () => {
    const guard = new Guard(lease, query, { route: connection.identity, cursor, beforeLock });
    const refuse = (error: Error) =>
      watch.fail(error, async () => {
        await guard.undo();
        // Make the commit fail. Otherwise a caller that catches the error and commits would believe its work is
        // stored.
        await query(failAtCommit(cursor, REFUSED));
      });
    try {
      const result = await call(guard, watch);
      lease.dismissal?.throwIfAborted();
      watch.isConfirmed = true;
      // Keep the scope until the transaction ends. Otherwise a successor could read rows that the commit will change.
      lease.keepFor(watch.ended);
      refuseAtDismissal(lease, watch, refuse);
      await query(`CLOSE ${cursor}`);
      return result;
    } catch (error) {
      if (error instanceof EndedEarly) {
        if (!watch.isConfirmed) watch.end();
      } else if (error instanceof EpochError) {
        await refuse(error);
      }
      throw error;
    }
  });
}

/** Rolls back the caller's transaction when the grant's attempt is over, so that a hanging block frees the fence. */
function refuseAtDismissal({ dismissal }: Lease, watch: Watch, refuse: (error: Error) => Promise<void>): void {
  if (!dismissal) return;
  const rollBack = () => void watch.inTurn(() => refuse(dismissal.reason as Error)).catch(() => undefined);
  void watch.ended.then(onAbort(dismissal, rollBack));
}

/**
 * Returns a statement that makes a later commit fail with `text` in its message. A commit runs the query of
 * each `WITH HOLD` cursor, and this cursor's query reads a setting that does not exist.
 */
function failAtCommit(cursor: string, text: string): string {
  return `DECLARE ${cursor} CURSOR WITH HOLD FOR SELECT pg_catalog.current_setting('${text}')`;
}

/** A promise that records whether it is awaited. That works because `await` calls the `then` method of a subclass. */
class Noticed<T> extends Promise<T> {
  #isAwaited = false;

  static run<T>(work: (isAwaited: () => boolean) => Promise<T>): Promise<T> {
    const promise: Noticed<T> = new Noticed<T>((resolve) => resolve(work(() => promise.#isAwaited)));
    return promise;
  }

  override then<A = T, B = never>(
    fulfilled?: ((value: T) => A | PromiseLike<A>) | null,
    rejected?: ((error: unknown) => B | PromiseLike<B>) | null,
  ): Promise<A | B> {
    this.#isAwaited = true;
    return super.then(fulfilled, rejected);
  }
}
