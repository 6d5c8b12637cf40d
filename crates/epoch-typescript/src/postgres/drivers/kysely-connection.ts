// The parts of Kysely's public `DatabaseConnection` interface that the package uses.

export interface KyselyQuery {
  sql: string;
  parameters: unknown[];
}

export interface KyselyConnection {
  executeQuery: (query: KyselyQuery, ...rest: unknown[]) => Promise<{ rows: object[] }>;
  streamQuery: (...values: unknown[]) => AsyncIterable<unknown>;
}

/** The guard's access to the connection of one Kysely transaction. */
export interface KyselyAccess {
  connection: KyselyConnection;
  /** Runs a statement of the guard. Kysely's log does not see a statement that has parameters. */
  execute(query: KyselyQuery): Promise<{ rows: object[]; numAffectedRows?: bigint }>;
}

/** Waits for its turn in a Kysely transaction's queue, and calls `use`. Later statements wait for `use`. */
export type WithAccess = <T>(use: (access: KyselyAccess) => Promise<T>) => Promise<T>;

/** Builds what Kysely's `CompiledQuery.raw` builds. Some dialects read the `query` node. */
export function rawQuery(sql: string, parameters: unknown[] = []) {
  return { sql, parameters, query: { kind: 'RawNode', sqlFragments: [sql], parameters: [] } };
}
