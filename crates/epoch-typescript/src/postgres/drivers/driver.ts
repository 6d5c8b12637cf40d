// What the guard needs of a driver.

import { UsageError } from '../../errors.js';
import { sqlState } from '../failures.js';

/**
 * Runs a statement, and gives the first column of its first row. That column and all values are
 * text, so the caller's type parsers and name transforms change nothing.
 */
export type Query = (sql: string, values?: (string | null)[]) => Promise<string | undefined>;

/** One object of the caller's: a pool, a connection or a transaction. */
export interface Driver {
  /** Whether two statements may run on different connections. */
  readonly isPool: boolean;
  /** Queues the statement at once, ahead of the caller's next one. */
  readonly query: Query;
  /** Holds a statement back, and sends it in one round trip with the next `query`, which gets its error. */
  readonly ahead?: Query | undefined;
  /** The connection that `query` has used, unless this version of the driver hides it. */
  connection(): Connection | undefined;
  /** Runs `work` in a new outermost transaction. Resolves only if that has committed. */
  transaction<T>(work: (tx: unknown) => Promise<T>): Promise<T>;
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

export function firstColumn(rows: readonly object[]): string | undefined {
  return rows[0] && String(Object.values(rows[0])[0]);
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

/** The COMMIT of a failed transaction rolls back without an error. Any other statement fails. */
export async function requireLive(query: Query, sql = 'SELECT 1'): Promise<void> {
  try {
    await query(sql);
  } catch (error) {
    if (sqlState(error) !== '25P02') throw error;
    throw new UsageError(
      'nothing was stored, because a statement failed and its error was caught; ' +
        'let the error pass, or run that statement in a savepoint',
    );
  }
}

/**
 * A transaction on one idle connection. `discard` is called if it may still be open.
 * The first statement of `work` must go through the driver's `query`.
 */
export async function plainTransaction<T>(
  { query, ahead }: Pick<Driver, 'query' | 'ahead'>,
  work: () => Promise<T>,
  discard?: () => void,
): Promise<T> {
  try {
    await (ahead ?? query)('BEGIN');
    const result = await work();
    if (ahead) {
      await requireLive(query, 'SELECT 1; COMMIT');
    } else {
      await requireLive(query);
      await query('COMMIT');
    }
    return result;
  } catch (error) {
    await query('ROLLBACK').catch(() => discard?.());
    throw error;
  }
}
