// Transactions that the package begins and ends.

import { AsyncLocalStorage } from 'node:async_hooks';
import { EpochError, GrantLost, UsageError } from '../errors.js';
import type { Lease } from '../lease.js';
import { checkOptions, kindOf } from '../values.js';
import { driverFor } from './drivers/index.js';
import { isDisconnect } from './failures.js';
import { Guard } from './guard.js';
import type { Admission, Database, TransactionOf, TransactionOptions } from './types.js';
import { checkWrite, WRITE_OPTIONS } from './write.js';

const ISOLATION_LEVELS = ['read committed', 'repeatable read', 'serializable'];

/** The transactions whose callbacks the caller is in. */
const enclosing = new AsyncLocalStorage<{ lease: Lease; db: Database; isOpen: boolean }[]>();
/** The schema in which a database was last seen to have an up-to-date guard. */
const upToDate = new WeakMap<Database, string>();

export async function transaction<D extends Database, T>(
  lease: Lease,
  db: D,
  options: TransactionOptions,
  work: (tx: TransactionOf<D>, admission: Admission) => T | Promise<T>,
): Promise<T> {
  checkOptions('transaction', options, [...WRITE_OPTIONS, 'isolationLevel']);
  if (typeof work !== 'function') throw new UsageError(`transaction takes a function last, not ${kindOf(work)}`);
  const write = checkWrite(lease, options);
  const level = options.isolationLevel;
  if (level !== undefined && !ISOLATION_LEVELS.includes(level)) {
    throw new UsageError(`isolationLevel is ${JSON.stringify(level)}; give one of: ${ISOLATION_LEVELS.join(', ')}`);
  }
  return inNewTransaction(lease, db, async (tx) => {
    const { query, ahead = query } = driverFor(tx);
    if (level) await ahead(`SET TRANSACTION ISOLATION LEVEL ${level}`);
    const admission = await callFirst(lease, db, tx, (guard) => guard.admit(write));
    const block = { lease, db, isOpen: true };
    try {
      return await enclosing.run([block, ...openBlocks()], () => work(tx as TransactionOf<D>, admission));
    } finally {
      block.isOpen = false;
    }
  });
}

/** The barrier. It resolves once it is committed, to whether the fence rose. */
export function advance(lease: Lease, db: Database, scope = lease.scope): Promise<boolean> {
  return inNewTransaction(lease, db, async (tx) => {
    const { query, ahead = query } = driverFor(tx);
    // At a higher default level, the barrier would fail when the predecessor that it waits for commits.
    await ahead('SET TRANSACTION ISOLATION LEVEL read committed');
    return callFirst(lease, db, tx, (guard) => guard.advance(scope));
  });
}

function openBlocks() {
  return enclosing.getStore()?.filter(({ isOpen }) => isOpen) ?? [];
}

async function inNewTransaction<T>(lease: Lease, db: Database, work: (tx: unknown) => Promise<T>): Promise<T> {
  if (openBlocks().some((block) => block.lease === lease && block.db === db)) {
    throw new UsageError(
      `this call is inside a transaction that has locked the fence of ${JSON.stringify(lease.scope)}, ` +
        "and would wait for it forever; use that transaction's `tx`, or make the call after it",
    );
  }
  const committed = driverFor(db).transaction(work);
  lease.keepFor(committed.catch(() => undefined));
  try {
    return await committed;
  } catch (error) {
    if (!isDisconnect(error)) throw error;
    // A successor ends a stalled holder's connection, perhaps before the holder knows of its loss.
    if (!lease.loss()) await lease.certify().catch(() => undefined);
    const loss = lease.realLoss();
    throw loss ? new GrantLost(loss.message, loss.detail, { cause: error }) : error;
  }
}

async function callFirst<T>(lease: Lease, db: Database, tx: unknown, call: (guard: Guard) => Promise<T>): Promise<T> {
  const { query, ahead } = driverFor(tx);
  const isKnown = upToDate.get(db) === lease.guardSchema;
  const guard = new Guard(lease, query, { isEmpty: true, ahead: isKnown ? ahead : undefined });
  try {
    const result = await call(guard);
    if (guard.isUpToDate) upToDate.set(db, lease.guardSchema);
    return result;
  } catch (error) {
    // After a restore, the database may have an older guard.
    upToDate.delete(db);
    // No failure of the connection may hide the refusal.
    if (error instanceof EpochError) await guard.undo().catch(() => undefined);
    throw error;
  }
}
