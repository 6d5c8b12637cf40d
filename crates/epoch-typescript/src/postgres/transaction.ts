// Runs the transactions that the package itself begins and ends.

import { EpochError, GrantLost, UsageError } from '../errors.js';
import type { Lease } from '../lease.js';
import { kindOf } from '../values.js';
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
  const wait = new FenceWait(lease, db);
  const committed = inNewTransaction(lease, db, wait, async (driver) => {
    if (level) await driver.query(`SET TRANSACTION ISOLATION LEVEL ${level}`);
    const [admission, identity] = await callFirst(lease, db, driver.query, wait, (guard) => guard.admit(write));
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

/** Raises the barrier. Resolves after the commit, to whether the fence rose. */
export function advance(lease: Lease, db: Database, scope = lease.scope): Promise<boolean> {
  const wait = new FenceWait(lease, db, { isBarrier: true });
  return inNewTransaction(lease, db, wait, async ({ query }) => {
    // At a higher isolation level, the barrier would fail if it had waited for a predecessor's commit.
    await query('SET TRANSACTION ISOLATION LEVEL read committed');
    const [hasRisen] = await callFirst(lease, db, query, wait, (guard) => guard.advance(scope));
    return hasRisen;
  });
}

export async function inNewTransaction<T>(
  lease: Lease,
  db: Database,
  wait: FenceWait,
  work: (driver: Driver) => Promise<T>,
): Promise<T> {
  const stage = { isCommitting: false };
  const committed = driverFor(db).transaction(async (tx) => {
    const result = await work(driverFor(tx));
    stage.isCommitting = true;
    return result;
  });
  const ended = Promise.race([committed, wait.stalled()]).finally(() => wait.stop());
  // A stalled call never commits, so the scope need not stay held for it.
  lease.keepFor(ended.catch(() => undefined));
  try {
    return await ended;
  } catch (error) {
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

export async function callFirst<T>(
  lease: Lease,
  db: Database,
  query: Query,
  wait: FenceWait,
  call: (guard: Guard) => Promise<T>,
): Promise<[T, TransactionIdentity]> {
  const guard = new Guard(lease, query, { route: db, isEmpty: true, beforeLock: (identity) => wait.arrive(identity) });
  try {
    const result = await call(guard);
    wait.pass();
    return [result, guard.identity];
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
