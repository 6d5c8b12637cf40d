// `grant.execute`: a guarded write of one statement, in one round trip if the driver can send a batch.
//
// Invariant: a batch's admission fails in SQL unless the guard admits a new write. So the caller's statement never
// runs after a refusal or on a replay, even on an unprotected table. The write then takes a transaction, in which
// `Guard` alone handles keys, challenges, waits, replays and the record of refusals.
//
// The admission and the write stay two statements. A single statement would take its snapshot before the fence is
// locked, and could miss the previous holder's last commit. It would also have the certificate as a parameter, which
// the server logs if the write is slow.

import { EpochError, UsageError } from '../errors.js';
import type { Lease } from '../lease.js';
import { unlessAborted } from '../signals.js';
import { kindOf } from '../values.js';
import { Courier } from './courier.js';
import type { BatchEnd, Statement } from './drivers/driver.js';
import { driverFor } from './drivers/index.js';
import { isRolledBack, redact, sqlState, translated } from './failures.js';
import { admissionAtOnce, type Guard } from './guard.js';
import { isTaken, take, withStatement } from './intents.js';
import { FenceWait, mayNest } from './nesting.js';
import { requireOneStatement } from './one-statement.js';
import { explainDisconnect, inNewTransaction } from './transaction.js';
import type { Database, Executed, TransactionOptions } from './types.js';
import { checkTransaction, type Write } from './write.js';

/** The statements that a batch takes. Others, such as CALL, could end its implicit transaction. */
const PLAIN = /^\s*(insert|update|delete|merge|with|select)\b/i;
/**
 * The errors that a transaction may not have: a prepared statement that a migration has outdated (0A000), or that a
 * pooler has lost or doubled (26000, 42P05).
 */
const BATCH_ERRORS = ['0A000', '26000', '42P05'];

/**
 * Each grant's latest batch on each pool. A grant's batches take turns, because the admission gives up if the fence
 * is locked.
 */
const latest = new WeakMap<Lease, WeakMap<Database, Promise<unknown>>>();

export async function execute(
  lease: Lease,
  db: Database,
  statement: Statement,
  options: TransactionOptions,
): Promise<Executed<unknown>> {
  const [named, level] = checkTransaction('execute', lease, options);
  const { sql, params } = statement;
  if (typeof sql !== 'string') throw new UsageError(`execute takes its statement as a string, not ${kindOf(sql)}`);
  if (!Array.isArray(params)) {
    throw new UsageError(`execute takes its parameters as an array before the options, not ${kindOf(params)}`);
  }
  requireOneStatement(sql);
  const write = withStatement(named, statement);
  // A dismissal cannot roll a batch back. A step does not need that, because the next step raises the fence.
  const canBatch = !level && (lease.isStep || !lease.dismissal) && !mayNest(lease) && PLAIN.test(sql);
  const executed = canBatch ? await inBatch(lease, db, write, statement) : undefined;
  if (executed) return executed;
  const first = { level, call: (guard: Guard) => guard.admit(write) };
  return inNewTransaction(lease, db, first, async (driver, admission) => {
    if (admission.replayed) return { ...admission, rowCount: 0, rows: [] };
    const result = await unlessAborted(lease.dismissal, () => driver.execute(statement));
    if (lease.abandonment) throw lease.abandonment;
    return { ...admission, ...result };
  });
}

/** Resolves to undefined if nothing is stored, and the write must take a transaction. */
async function inBatch(
  lease: Lease,
  db: Database,
  write: Write,
  statement: Statement,
): Promise<Executed<unknown> | undefined> {
  const { batch } = driverFor(db);
  if (!batch) return undefined;
  // One of the grant's transactions may get the pool's last connection first, and then await this call.
  const wait = new FenceWait(lease, db);
  const begin = () => {
    wait.pass();
    return !lease.loss();
  };
  const sent = inTurn(lease, db, async () => {
    const chain = await lease.currentChain();
    if (chain && new Courier(db, lease.guardSchema).isDue(chain, { commits: true })) return undefined;
    const admission = admissionAtOnce(lease, db, write);
    if (!admission || isTaken(lease, write, db)) return undefined;
    // Take the intent first, because a concurrent transaction may see this commit before its answer arrives here.
    const freeIntent = take(lease, write, db);
    let end: BatchEnd | undefined;
    try {
      end = await batch({ admission, statement, begin });
    } finally {
      if (!end || 'error' in end) freeIntent();
    }
    if (end && 'error' in end) redact(end.error, String(admission.values.at(-1)));
    return end;
  });
  const ended = Promise.race([sent, wait.stalled()]).finally(() => wait.stop());
  // Keep the scope until the commit, even if the grant's block ends first.
  lease.keepFor(ended);
  const end = await ended;
  if (!end || needsTransaction(lease, end)) return undefined;
  const mayBeStored = !('error' in end) || !isRolledBack(end.error);
  if (mayBeStored && write.intent !== undefined) lease.recordWrite(write.intent, false);
  if ('error' in end) throw await explainDisconnect(lease, end.error, true);
  return { replayed: false, revision: Number(end.admitted), outcome: undefined, ...end.result };
}

function inTurn<T>(lease: Lease, db: Database, send: () => Promise<T>): Promise<T> {
  const pools = latest.getOrInsertComputed(lease, () => new WeakMap());
  const sent = (pools.get(db) ?? Promise.resolve()).then(send);
  const ended = sent.catch(() => undefined);
  pools.set(db, ended);
  return sent;
}

function needsTransaction(lease: Lease, end: BatchEnd): boolean {
  if (!('error' in end) || !isRolledBack(end.error)) return false;
  if (BATCH_ERRORS.includes(sqlState(end.error))) return true;
  return !end.wasAdmitted && translated(end.error, lease.guardSchema) instanceof EpochError;
}
