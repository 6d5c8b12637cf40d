// Runs the transactions that the package itself begins and ends.

import { EpochError, GrantLost, UsageError } from '../errors.js';
import type { Lease } from '../lease.js';
import { kindOf } from '../values.js';
import { addBarrier } from './barriers.js';
import { type Driver, findConnection, type Query, unsupported } from './drivers/driver.js';
import { driverFor } from './drivers/index.js';
import { Loan } from './drivers/loan.js';
import { cannotLend } from './drivers/orm.js';
import { isDisconnect, sqlState } from './failures.js';
import { Guard, type TransactionIdentity } from './guard.js';
import { FenceWait, runInside } from './nesting.js';
import type { Admission, Database, TransactionOf, TransactionOptions } from './types.js';
import { Watch } from './watch.js';
import { checkTransaction } from './write.js';

const IN_FAILED_TRANSACTION = '25P02';

export async function transaction<D extends Database, T>(
  lease: Lease,
  db: D,
  options: TransactionOptions,
  work: (tx: TransactionOf<D>, admission: Admission) => T | Promise<T>,
): Promise<T> {
  const [write, level] = checkTransaction('transaction', lease, options);
  if (typeof work !== 'function') throw new UsageError(`transaction takes a function last, not ${kindOf(work)}`);
  const { admitExample } = driverFor(db);
  if (admitExample) throw cannotLend(admitExample);
  const loan = new Loan(lease.dismissal);
  let watch: Watch | undefined;
  const first = { level, call: (guard: Guard) => guard.admit(write) };
  const committed = inNewTransaction(lease, db, first, async (driver, admission, identity) => {
    const block = (handle: object) => work(handle as TransactionOf<D>, admission);
    if (driver.isPool) throw unsupported('the pool');
    watch = Watch.of(driver.connection() ?? (await findConnection(driver)));
    watch.isConfirmed = true;
    const result = await runInside({ lease, db, identity, watch }, () => driver.lend(loan, block));
    await requireNotAborted(driver.query, identity);
    if (lease.abandonment) throw lease.abandonment;
    return result;
  });
  // End the loan when the transaction ends, even if the block is still running. That happens with postgres.js,
  // which fails the transaction as soon as its connection closes.
  return committed.finally(() => {
    loan.isOpen = false;
    watch?.end();
  });
}

/** Raises the barrier, after which the grant may write to the database. Resolves to whether the fence rose. */
export async function advance(lease: Lease, db: Database): Promise<boolean> {
  const { epoch } = lease;
  const hasRisen = await raiseFence(lease, db, lease.scope);
  addBarrier(lease, db, epoch);
  return hasRisen;
}

/**
 * Raises the fence for a read of the package's own. That does not count as a barrier, because the caller does not know
 * of it, and may have read before.
 */
export function raiseFence(lease: Lease, db: Database, scope: string): Promise<boolean> {
  // At a higher isolation level, the barrier would fail if it had waited for a predecessor's commit.
  const first = { level: 'read committed', isBarrier: true, call: (guard: Guard) => guard.advance(scope) };
  return inNewTransaction(lease, db, first, (_, hasRisen) => Promise.resolve(hasRisen));
}

/** The call to the guard with which a transaction begins. */
interface FirstCall<A> {
  level: string | undefined;
  isBarrier?: boolean;
  call(guard: Guard): Promise<A>;
}

/** Begins a transaction, calls the guard, runs `work` with its answer, and commits. `work` runs at most once. */
export async function inNewTransaction<A, T>(
  lease: Lease,
  db: Database,
  first: FirstCall<A>,
  work: (driver: Driver, answer: A, identity: TransactionIdentity) => Promise<T>,
): Promise<T> {
  const wait = new FenceWait(lease, db, first);
  const stage: { guard?: Guard; isCommitting: boolean } = { isCommitting: false };
  const committed = driverFor(db).transaction(async (tx) => {
    const driver = driverFor(tx);
    if (first.level) await driver.query(`SET TRANSACTION ISOLATION LEVEL ${first.level}`);
    const guard = new Guard(lease, driver.query, { route: db, isEmpty: true, beforeLock: (own) => wait.arrive(own) });
    stage.guard = guard;
    const result = await work(driver, await callFirst(guard, first, wait), guard.identity);
    stage.isCommitting = true;
    return result;
  });
  const ended = Promise.race([committed, wait.stalled()]).finally(() => wait.stop());
  // A stalled call never commits, so the scope need not stay held for it.
  lease.keepFor(ended.catch(() => undefined));
  try {
    return await ended;
  } catch (error) {
    // Repeat in a new transaction, because postgres.js fails a transaction after any error, even in a savepoint.
    if (stage.guard?.isMended) return inNewTransaction(lease, db, first, work);
    stage.guard?.freeIntent();
    throw await explainDisconnect(lease, error, stage.isCommitting);
  }
}

/** Returns `GrantLost` if `error` is a lost connection and the grant is lost too. Otherwise returns `error`. */
export async function explainDisconnect(lease: Lease, error: unknown, isCommitting: boolean): Promise<unknown> {
  if (!isDisconnect(error)) return error;
  // The disconnect may mean that the grant is lost: a successor terminates a stalled holder's connection,
  // possibly before that holder knows of its loss. So check the grant with the cluster.
  if (!lease.loss()) await lease.certify().catch(() => undefined);
  const loss = lease.realLoss();
  if (!loss) return error;
  if (!isCommitting) return new GrantLost(loss.message, loss.detail, { cause: error });
  const message =
    `the connection broke during the COMMIT, and the grant of ${JSON.stringify(lease.scope)} at epoch ` +
    `${lease.epoch} is lost; the transaction may be stored, so check before you repeat it`;
  return new GrantLost(message, { ...loss.detail, message, in_doubt: 1 }, { cause: error });
}

async function callFirst<A>(guard: Guard, first: FirstCall<A>, wait: FenceWait): Promise<A> {
  try {
    const answer = await first.call(guard);
    wait.pass();
    return answer;
  } catch (error) {
    // Ignore errors of `undo`, so that a failed connection does not hide the refusal.
    if (error instanceof EpochError) await guard.undo().catch(() => undefined);
    throw error;
  }
}

/** Throws if the transaction was aborted. After a failed statement or a ROLLBACK, COMMIT silently stores nothing. */
async function requireNotAborted(query: Query, { transactionId }: TransactionIdentity): Promise<void> {
  const status = await query(`SELECT pg_catalog.txid_status(${transactionId})`).catch((error: unknown) => {
    if (sqlState(error) !== IN_FAILED_TRANSACTION) throw error;
    throw new UsageError(
      'the transaction was aborted and nothing was stored, because a statement failed and its error was caught; ' +
        'let the error pass, or run that statement in a savepoint',
    );
  });
  if (status !== 'aborted') return;
  throw new UsageError(
    'the transaction was aborted inside its block, as by ROLLBACK, and its writes are not stored; ' +
      'to undo a transaction, throw an error',
  );
}
