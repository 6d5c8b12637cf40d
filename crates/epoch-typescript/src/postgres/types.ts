// What callers pass and get. The drivers' types are matched by shape, so none has to be installed.

/** The guard's answer to a write that it did not refuse. */
export interface Admission {
  /** True if this intent took effect before. Skip the write then, and commit. */
  readonly replayed: boolean;
  /** How many writes the scope has admitted, this one included. */
  readonly revision: number;
  /** On a replay, what `finish` stored the first time. */
  readonly outcome: Uint8Array | undefined;
}

export interface WriteOptions {
  /** Names the action, so that a retry is a replay and has no second effect. */
  intent?: string | undefined;
  /** What the action writes. Only its hash is sent. */
  payload?: string | Uint8Array | undefined;
  /** The revision that the change is based on. */
  expectedRevision?: number | undefined;
  /** The resource's own scope, if the caller derives it from the data. */
  scope?: string | undefined;
}

export interface TransactionOptions extends WriteOptions {
  /** The default is the connection's. */
  isolationLevel?: 'read committed' | 'repeatable read' | 'serializable' | undefined;
}

type Method = (...values: never[]) => unknown;
type With<Names extends string> = Record<Names, Method>;

/**
 * A pg client after `BEGIN`, or a transaction of postgres.js, Kysely, Drizzle or Knex. Of TypeORM, a transaction's
 * entity manager or query runner. Of Sequelize, `{ sequelize, transaction }`. Not a pool.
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
 * A pool or a connection of pg or postgres.js, or a database of Kysely or Drizzle. For a barrier, also an instance
 * of Knex or Sequelize, or a data source of TypeORM.
 */
export type Database = With<'query' | 'connect'> | With<'unsafe'> | With<'transaction'>;

/** What the driver of `D` gives to the code in a transaction. */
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
