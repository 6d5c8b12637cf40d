// The interface that the guard needs from each database driver, and helpers for implementing it.

import { UsageError } from '../../errors.js';
import type { Loan } from './loan.js';

export const SUPPORTED =
  'pg 8 or postgres.js 3.4 or 4, or Kysely 0.27 to 0.29 or Drizzle 0.45 over either, ' +
  'or Knex 3, TypeORM 0.3 or 1, or Sequelize 6 over pg';

/**
 * Runs a statement, and returns the first column of its first row. That column and all parameters are text,
 * so the caller's type parsers and name transforms have no effect.
 */
export type Query = (sql: string, values?: (string | null)[]) => Promise<string | undefined>;

/** One of the caller's statements. */
export interface Statement {
  sql: string;
  params: readonly unknown[];
}

/** What a `Statement` has changed or returned. */
export interface Result {
  rowCount: number;
  rows: unknown[];
}

/** The guard's query and the caller's statement, which go out together as one implicit transaction. */
export interface Batch {
  /** A query as for `Query`. It fails unless the guard admits the write. */
  admission: { sql: string; values: (string | null)[] };
  statement: Statement;
  /** Called once the batch has its connection. If it returns false or throws, nothing is sent. */
  begin: () => boolean;
}

/** How a batch has ended: with the first column of the admission's row, or with an error. */
export type BatchEnd = { admitted: string; result: Result } | { error: unknown; wasAdmitted: boolean };

/** Adapts one object that the caller passed: a pool, a connection or a transaction. */
export interface Driver {
  /** Whether two statements may run on different connections. */
  readonly isPool: boolean;
  /** Set if `grant.transaction` does not support this driver. The text shows how to call `grant.admit` instead. */
  readonly admitExample?: string;
  /** Queues the statement at once, ahead of the caller's next one. */
  readonly query: Query;
  /** Runs the caller's statement in the transaction in which `query` has run. */
  execute(statement: Statement): Promise<Result>;
  /** Sends a batch in one round trip, if this is a pool that can. Resolves to undefined if nothing was sent. */
  readonly batch?: (batch: Batch) => Promise<BatchEnd | undefined>;
  /** The connection that `query` has used, unless this version of the driver hides it. */
  connection(): Connection | undefined;
  /** Runs `work` in a new outermost transaction, and commits if `work` returns. */
  transaction<T>(work: (tx: unknown) => Promise<T>): Promise<T>;
  /** Runs `block` with a handle of this transaction. The handle refuses statements once `lend` has ended. */
  lend<T>(loan: Loan, block: (handle: object) => T | Promise<T>): Promise<T>;
}

export interface Connection {
  /** An object that is the same for all handles of one transaction. */
  readonly identity: object;
  /** Passes each statement to the observer, until the returned function is called. */
  observe(observer: Observer): () => void;
}

export interface Observer {
  /** Reports a statement. Returns the result of `send`, or undefined if the observer skips the statement. */
  statement<T>(sql: string, send: () => Promise<T>): Promise<T | undefined>;
  /** Marks the connection as busy with a cursor or a stream, until the returned function is called. */
  busy(): () => void;
  /** Reports that the connection has closed, or has left the transaction. */
  end: () => void;
}

/** Replaces a method of one object. Returns the function that puts it back. */
export function replaceMethod<O extends object, K extends keyof O>(object: O, name: K, method: O[K]): () => void {
  const original = Object.getOwnPropertyDescriptor(object, name);
  object[name] = method;
  return () => {
    // If other code has wrapped the method in the meantime, leave its wrapper in place.
    if (object[name] !== method) return;
    if (original) Object.defineProperty(object, name, original);
    else Reflect.deleteProperty(object, name);
  };
}

export function hasMethods(value: unknown, ...names: string[]): boolean {
  return names.every((name) => typeof (Object(value) as Record<string, unknown>)[name] === 'function');
}

export function firstColumn(rows: readonly object[]): string | undefined {
  return rows[0] && String(Object.values(rows[0])[0]);
}

/**
 * Builds the error for a driver that does not behave as expected. The package stops in that case, because continuing
 * could let a late write pass.
 */
export function unsupported(driver: string): UsageError {
  return new UsageError(`epochd cannot follow a transaction of this version of ${driver}; use ${SUPPORTED}`);
}

/**
 * Finds the connection after `driver.connection()` returned undefined. postgres.js 3 does not reveal the
 * connection while its pipeline is full.
 */
export async function findConnection(driver: Driver): Promise<Connection> {
  await driver.query('SELECT 1');
  const connection = driver.connection();
  if (!connection) throw unsupported('postgres.js');
  return connection;
}

export function notATransaction(cause: string, example = 'grant.transaction(db, async (tx) => ...)'): UsageError {
  return new UsageError(
    `${cause}, so the check and the write would be two transactions; give the transaction, or use ${example}`,
  );
}

export function inTransactionAlready(): UsageError {
  return new UsageError(
    'the connection is in a transaction already, and this call must commit by itself; give it the pool, ' +
      'or give the grant barriers: [] and call `await grant.admit(tx)` in that transaction before you read',
  );
}

const inUse = new WeakSet<object>();

/**
 * Runs `work`, or throws if the connection is already in a transaction. PostgreSQL answers a nested BEGIN with
 * only a warning, and the COMMIT of `work` would then end the outer transaction.
 */
export async function whileIdle<T>(connection: object, query: Query, work: () => Promise<T>): Promise<T> {
  if (inUse.has(connection)) throw inTransactionAlready();
  inUse.add(connection);
  try {
    const isIdle = await query('SELECT (pg_catalog.now() = pg_catalog.statement_timestamp())::text');
    if (isIdle !== 'true') throw inTransactionAlready();
    return await work();
  } finally {
    inUse.delete(connection);
  }
}

/**
 * Runs `work` in a transaction on an idle connection. Calls `discard` if the transaction may still be open
 * afterwards.
 */
export async function plainTransaction<T>(query: Query, work: () => Promise<T>, discard?: () => void): Promise<T> {
  try {
    await query('BEGIN');
    const result = await work();
    await query('COMMIT');
    return result;
  } catch (error) {
    await query('ROLLBACK').catch(() => discard?.());
    throw error;
  }
}
