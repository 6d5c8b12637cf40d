// What the guard needs of a driver.

import { UsageError } from '../../errors.js';
import type { Loan } from './loan.js';

export const SUPPORTED =
  'pg 8 or postgres.js 3.4 or 4, or Kysely 0.27 to 0.29 or Drizzle 0.45 over either, ' +
  'or Knex 3, TypeORM 0.3 or 1, or Sequelize 6 over pg';

/**
 * Runs a statement, and gives the first column of its first row. That column and all values are
 * text, so the caller's type parsers and name transforms change nothing.
 */
export type Query = (sql: string, values?: (string | null)[]) => Promise<string | undefined>;

/** One object of the caller's: a pool, a connection or a transaction. */
export interface Driver {
  /** Whether two statements may run on different connections. */
  readonly isPool: boolean;
  /** Set if `grant.transaction` does not take this driver: what its users write instead. */
  readonly admitExample?: string;
  /** Queues the statement at once, ahead of the caller's next one. */
  readonly query: Query;
  /** The connection that `query` has used, unless this version of the driver hides it. */
  connection(): Connection | undefined;
  /** Runs `work` in a new outermost transaction. If that returns, it sends COMMIT. */
  transaction<T>(work: (tx: unknown) => Promise<T>): Promise<T>;
  /** Runs `block` with a handle of this transaction, which sends nothing once this call has ended. */
  lend<T>(loan: Loan, block: (handle: object) => T | Promise<T>): Promise<T>;
}

export interface Connection {
  /** The same object for all handles of one transaction. */
  readonly identity: object;
  /** Passes each statement to the observer, until the returned function is called. */
  observe(observer: Observer): () => void;
}

export interface Observer {
  /** Gives what `send` gives, or undefined for a statement that is skipped. */
  statement<T>(sql: string, send: () => Promise<T>): Promise<T | undefined>;
  /** A cursor or a stream uses the connection, until the returned function is called. */
  busy(): () => void;
  /** The connection is closed or idle. */
  end: () => void;
}

/** Replaces a method of one object. Returns the function that puts it back. */
export function replaceMethod<O extends object, K extends keyof O>(object: O, name: K, method: O[K]): () => void {
  const original = Object.getOwnPropertyDescriptor(object, name);
  object[name] = method;
  return () => {
    // Somebody has wrapped it since, and keeps calling it.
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

/** For a driver whose private parts are not as expected. Going on without them could let a late write pass. */
export function unsupported(driver: string): UsageError {
  return new UsageError(`epochd cannot follow a transaction of this version of ${driver}; use ${SUPPORTED}`);
}

/** For when `connection` has given nothing: postgres.js 3 does not name it while its pipeline is full. */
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
      'or call `await grant.admit(tx)` in that transaction before you read',
  );
}

const inUse = new WeakSet<object>();

/** PostgreSQL only warns of a second BEGIN, and the inner COMMIT would end the outer transaction. */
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

/** A transaction on one idle connection. `discard` is called if it may still be open. */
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
