// The public types of guarded writes. The drivers' types are matched by shape, so no driver has to be installed.

/** The guard's answer to a write that it did not refuse. */
export interface Admission {
  /** True if this intent took effect before. Skip the write then, and commit. */
  readonly replayed: boolean;
  /** How many writes the scope has admitted, this one included. */
  readonly revision: number;
  /** On a replay, what `finish` stored the first time. */
  readonly outcome: Uint8Array | undefined;
}

/** The result of `grant.execute`. On a replay the statement did not run, and has no rows. */
export interface Executed<Row = Record<string, unknown>> extends Admission {
  /** How many rows the statement changed or returned. */
  readonly rowCount: number;
  /** The rows of a `RETURNING` clause or a `SELECT`, as pg or postgres.js parses them. */
  readonly rows: Row[];
}

export interface WriteOptions {
  /** Names the action, so that a retry is a replay and has no second effect. */
  intent?: string | undefined;
  /**
   * The content that the action writes. Only its hash is sent, to detect an intent that is reused for other content.
   * In `execute`, the default is the statement and its parameters, except under a task's intent.
   */
  payload?: string | Uint8Array | undefined;
  /** The revision that the change is based on. If the scope has another revision, the guard refuses the write. */
  expectedRevision?: number | undefined;
  /** The scope that the guard checks, if you derive it from the data that you write. Default: the grant's scope. */
  scope?: string | undefined;
}

export interface TransactionOptions extends WriteOptions {
  /** The default is the connection's isolation level. Above `'read committed'`, retry after the SQLSTATE `40001`. */
  isolationLevel?: 'read committed' | 'repeatable read' | 'serializable' | undefined;
}

type Method = (...values: never[]) => unknown;
type With<Names extends string> = Record<Names, Method>;

/**
 * An open transaction: a pg client after `BEGIN`, or a transaction of postgres.js, Kysely, Drizzle or Knex.
 * With TypeORM, pass a transaction's entity manager or query runner. With Sequelize, pass
 * `{ sequelize, transaction }`.
 *
 * A Kysely instance must be made with `kyselyDialect`.
 */
export type Transaction =
  | With<'query' | 'escapeLiteral'>
  | With<'unsafe' | 'savepoint'>
  | With<'unsafe' | 'release'>
  | { readonly isTransaction: true }
  | With<'rollback' | 'setTransaction'>
  | With<'isCompleted' | 'savepoint'>
  | With<'transaction' | 'findOneByOrFail'>
  | With<'startTransaction' | 'connect'>
  | { readonly sequelize: With<'getDialect'>; readonly transaction: With<'afterCommit'> };

/**
 * A pool or a connection of pg or postgres.js, or a database of Kysely or Drizzle. A barrier and
 * `grant.execute` also accept an instance of Knex or Sequelize, or a data source of TypeORM.
 *
 * A Kysely instance must be made with `kyselyDialect`.
 */
export type Database = With<'query' | 'connect'> | With<'unsafe'> | With<'transaction'>;

/** The type of the `tx` that `grant.transaction` passes to its callback, for a database of type `D`. */
export type TransactionOf<D> = D extends {
  totalCount: number;
  connect(): Promise<infer Client>;
  connect(_: never): void;
}
  ? Client
  : D extends { begin(mode: string, work: (tx: infer Sql) => never): unknown }
    ? Sql
    : D extends { transaction(): { execute(work: (tx: infer Kysely) => never): unknown } }
      ? Kysely
      : D extends { transaction(work: (tx: infer Drizzle) => never): unknown }
        ? Drizzle
        : D;
