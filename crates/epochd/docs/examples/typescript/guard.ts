// Transactions that PostgreSQL's guard admits or refuses.
import { createHash } from 'node:crypto';
import { decodeJwt } from 'jose';
import pg from 'pg';
import { type Cluster, EpochError } from './cluster.js';
import type { Grant } from './grant.js';

const KNOWN = 'WHERE epoch_guard.require_version(12)';

export interface Write {
  /** Names the write. If the name was committed before, the write is skipped: a replay. */
  intent?: string;
  /** What the intent writes. A replay with another payload is refused. */
  payload?: string | Uint8Array;
  expectedRevision?: number;
}

/** Runs `work` in an admitted transaction. A replay returns the text that `work` returned then. */
export function fenced(
  pool: pg.Pool, grant: Grant, write: Write, work: (db: pg.ClientBase) => Promise<unknown>,
): Promise<{ replayed: boolean; revision: number; outcome: string | undefined }> {
  return transaction(pool, grant, async (db, certificate) => {
    const { intent, payload = '', expectedRevision } = write;
    const hash = intent === undefined ? null : createHash('sha256').update(payload).digest();
    const { rows } = await db.query(
      `SELECT * FROM epoch_guard.admit($1, $2, $3, NULL, $4, $5) ${KNOWN}`,
      [certificate, grant.scope, intent, expectedRevision, hash]);
    const row = rows[0] as { replayed: boolean; revision: string; outcome: Buffer | null };
    const admitted = { replayed: row.replayed, revision: Number(row.revision) };
    if (row.replayed) return { ...admitted, outcome: row.outcome?.toString() };

    grant.signal.throwIfAborted(); // After `admit`, so that the database logs a late write.
    const result = await work(db);
    const outcome = typeof result === 'string' ? result : undefined;
    if (intent !== undefined && outcome !== undefined) {
      await db.query('SELECT epoch_guard.finish($1, $2, $3::bytea)',
        [grant.scope, intent, Buffer.from(outcome)]);
    }
    return { ...admitted, outcome };
  });
}

/** The barrier: once it returns, no earlier holder can write. Call it before you read. */
export async function advance(pool: pg.Pool, grant: Grant): Promise<void> {
  await transaction(pool, grant, (db, certificate) =>
    db.query(`SELECT * FROM epoch_guard.advance($1, $2) ${KNOWN}`, [certificate, grant.scope]));
}

async function transaction<T>(
  pool: pg.Pool, grant: Grant, work: (db: pg.ClientBase, certificate: string) => Promise<T>,
): Promise<T> {
  let certificate = await grant.certificate();
  const db = await pool.connect();
  let broken = false;
  const onBroken = () => { broken = true; };
  db.on('error', onBroken); // Without a listener, a lost connection ends the process.
  try {
    const needs = await db.query('SELECT WHERE epoch_guard.needs_bundles($1)', [certificate]);
    if (needs.rowCount) {
      certificate = await grant.certificate(true); // Its key may have been retired.
      await db.query('SELECT epoch_guard.import_bundles($1)', [await fetchChain(grant.cluster)]);
    }
    // After a failover or a restore, the database asks for proof that the grant is still held.
    const { rows } = await db.query<{ challenge: string | null }>(
      'SELECT epoch_guard.challenge($1, $2)', [certificate, grant.scope]);
    const challenge = rows[0]?.challenge;
    // Without an answer the old certificate is presented, and the database gives the refusal.
    if (challenge) certificate = await grant.answer(challenge).catch(() => certificate);
    await db.query('BEGIN');
    const result = await work(db, certificate);
    const { command } = await db.query('COMMIT');
    if (command !== 'COMMIT') throw new Error('nothing was written: do not swallow SQL errors');
    return result;
  } catch (cause) {
    await db.query('ROLLBACK').catch(onBroken);
    if (!(cause instanceof pg.DatabaseError && cause.code?.startsWith('ZE') && cause.detail)) throw cause;
    // Only now: the rollback would have undone the record.
    await db.query('SELECT epoch_guard.record_refusal($1, $2)', [cause.detail, certificate])
      .catch((error: unknown) => { process.emitWarning(`refusal not recorded: ${String(error)}`); });
    const detail = JSON.parse(cause.detail) as Record<'reason' | 'message' | 'next_step', string>;
    throw new EpochError(detail.reason, `${detail.message}; ${detail.next_step}`, { cause });
  } finally {
    db.off('error', onBroken).release(broken);
  }
}

/** All trust bundles, page by page. The database verifies them against its pin. */
async function fetchChain(cluster: Cluster): Promise<object> {
  const bundles: string[] = [];
  for (let after = 0; ; ) {
    const page = await cluster.call<{ bundles: string[]; statements: string[]; sequence: number }>(
      'GET', `/v1/bundle?after=${after}`);
    bundles.push(...page.bundles);
    const last = page.bundles.at(-1)?.split(',')[0];
    after = last ? decodeJwt<{ sequence: number }>(last).sequence : page.sequence;
    if (after >= page.sequence) return { bundles, statements: page.statements };
  }
}
