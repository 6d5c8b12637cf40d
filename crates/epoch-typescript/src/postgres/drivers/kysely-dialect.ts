// Reaches the connection of a Kysely transaction through Kysely's public dialect interface.
//
// A Kysely instance exposes neither its dialect nor its connection. So `kyselyDialect` marks the
// introspector, which `db.introspection` returns, and its connections answer a placeholder query
// by calling back into the package.

import { upgradeStep, UsageError } from '../../errors.js';
import { kindOf } from '../../values.js';
import { viewOf } from '../../view.js';
import { hasMethods, unsupported } from './driver.js';
import { catchErrorEvents, type PgPool } from './pg.js';
import { type Connection3, shield, type Statement3 } from './postgres-js-3.js';

/** The methods of Kysely's `Dialect`. */
export interface KyselyDialect {
  createDriver(): object;
  createQueryCompiler(): object;
  createAdapter(): object;
  createIntrospector(db: never): object;
}

interface KyselyDriver {
  acquireConnection: (...values: unknown[]) => Promise<KyselyConnection>;
}

export interface KyselyQuery {
  sql: string;
  parameters: unknown[];
}

/** The methods of Kysely's `DatabaseConnection` that the package uses. */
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
type WithAccess = <T>(use: (access: KyselyAccess) => Promise<T>) => Promise<T>;

interface Placeholder extends KyselyQuery {
  [ON_ACCESS]?: (access: KyselyAccess) => Promise<unknown>;
}

interface ReservedSql {
  unsafe(text: string, values?: unknown[], options?: object): Statement3;
  release(): void;
}

/** What a wrapped pool has found out about the connections that it handed out. */
interface PoolState {
  isUsed: boolean;
  /** Set if postgres.js 3 lacks the private parts that `shield` needs. */
  unusable?: Error | undefined;
}

// Both symbols are registered, so that a second copy of the package recognises them.
const MARK = Symbol.for('epochd.kyselyDialect');
const ON_ACCESS = Symbol.for('epochd.onKyselyAccess');
const EXAMPLE = 'kyselyDialect(pool, (pool) => new PostgresDialect({ pool }))';

/**
 * Makes the dialect for a Kysely instance that you pass to a grant. It does not fence statements by itself: write
 * through `g.transaction`, or after `g.admit`.
 *
 * `pool` is a pg pool or a postgres.js instance. `create` must build the dialect on the pool that it receives: that
 * pool keeps a lost connection from ending the process. Kysely's log shows the guard's turns on a connection as
 * queries that consist of a comment. They are not sent to the database.
 *
 * @example
 * new Kysely({ dialect: kyselyDialect(pool, (pool) => new PostgresDialect({ pool })) });
 * new Kysely({ dialect: kyselyDialect(sql, (postgres) => new PostgresJSDialect({ postgres })) });
 */
export function kyselyDialect<P extends object, D extends KyselyDialect>(
  pool: P,
  create: (pool: P) => D,
): Pick<D, keyof KyselyDialect> {
  const state = { isUsed: false };
  const wrapped = wrapPool(pool, state);
  if (typeof create !== 'function') {
    throw new UsageError(`kyselyDialect takes a function last, not ${kindOf(create)}; write ${EXAMPLE}`);
  }
  const dialect = create(wrapped);
  if (typeof (dialect as Partial<KyselyDialect> | undefined)?.createDriver !== 'function') {
    throw new UsageError(`kyselyDialect's function must return a dialect, not ${kindOf(dialect)}; write ${EXAMPLE}`);
  }
  return {
    createDriver: () => answerPlaceholders(dialect.createDriver() as KyselyDriver, state),
    createQueryCompiler: () => dialect.createQueryCompiler(),
    createAdapter: () => dialect.createAdapter(),
    createIntrospector: (db) => Object.assign(dialect.createIntrospector(db), { [MARK]: true }),
  };
}

export function requireKyselyDialect(db: { introspection: object }): void {
  if (hasKyselyDialect(db)) return;
  throw new UsageError(
    'this Kysely instance was made without kyselyDialect, so epochd cannot reach its connections; ' +
      `give it the dialect ${EXAMPLE} ${upgradeStep('Give Kysely our dialect')}`,
  );
}

function hasKyselyDialect(db: { introspection: object }): boolean {
  try {
    return MARK in db.introspection;
  } catch {
    // A third party's dialect may have no introspector.
    return false;
  }
}

/** Builds what Kysely's `CompiledQuery.raw` builds. Some dialects read the `query` node. */
export function rawQuery(sql: string, parameters: unknown[] = []) {
  return { sql, parameters, query: { kind: 'RawNode', sqlFragments: [sql], parameters: [] } };
}

export function isPlaceholder(query: KyselyQuery): boolean {
  return ON_ACCESS in query;
}

/**
 * Reaches a transaction's connection by sending a placeholder query through `db`. `db` must have no plugins,
 * because a plugin would receive the result of a query that it has not seen.
 */
export function throughDialect(db: { executeQuery(query: Placeholder): Promise<unknown> }): WithAccess {
  return async (use) => {
    let result: ReturnType<typeof use> | undefined;
    // An error of `use` can contain the certificate, so it must not reach Kysely's log.
    const onAccess = (access: KyselyAccess) => (result = use(access)).catch(() => undefined);
    await db.executeQuery({ ...rawQuery('/* epochd */'), [ON_ACCESS]: onAccess });
    if (!result) throw unsupported('Kysely');
    return result;
  };
}

function answerPlaceholders(driver: KyselyDriver, state: PoolState): KyselyDriver {
  const acquire = driver.acquireConnection.bind(driver);
  const prepared = new WeakSet<KyselyConnection>();
  driver.acquireConnection = async (...values) => {
    const connection = await acquire(...values);
    if (!prepared.has(connection)) prepare(connection, state);
    prepared.add(connection);
    return connection;
  };
  return driver;
}

/**
 * Makes the connection answer the package's placeholder query. This runs before Kysely wraps `executeQuery` for
 * logging, so statements sent through `unlogged` do not appear in Kysely's log.
 */
function prepare(connection: KyselyConnection, state: PoolState): void {
  const unlogged = connection.executeQuery.bind(connection);
  const execute = async (query: KyselyQuery) => {
    if (!state.isUsed) {
      throw new UsageError(`the dialect does not use the pool that kyselyDialect gave it; write ${EXAMPLE}`);
    }
    const result = await (query.parameters.length > 0 ? unlogged(query) : connection.executeQuery(query));
    if (state.unusable) throw state.unusable;
    return result;
  };
  connection.executeQuery = (query: Placeholder, ...rest) => {
    const onAccess = query[ON_ACCESS];
    return onAccess ? onAccess({ connection, execute }).then(() => ({ rows: [] })) : unlogged(query, ...rest);
  };
}

/** Returns a view of the pool whose connections can be lost without ending the process. */
function wrapPool<P extends object>(pool: P, state: PoolState): P {
  if (hasMethods(pool, 'connect') && 'totalCount' in pool) {
    const pgPool = pool as unknown as PgPool;
    // If an idle connection is lost, the pool emits the error instead of the client.
    catchErrorEvents(pgPool);
    const connect = async () => {
      state.isUsed = true;
      const client = await pgPool.connect();
      catchErrorEvents(client);
      return client;
    };
    return viewOf(pool, { connect });
  }
  if (hasMethods(pool, 'reserve', 'typed')) {
    const reserve = async (...values: unknown[]) => {
      state.isUsed = true;
      const sql = pool as { reserve(...values: unknown[]): Promise<ReservedSql> };
      return shielded(await sql.reserve(...values), state);
    };
    return viewOf(pool, { reserve });
  }
  throw new UsageError(`kyselyDialect takes a pool of pg or postgres.js first, not ${kindOf(pool)}; write ${EXAMPLE}`);
}

/**
 * Wraps a reserved connection, so that its statements fail once the connection is lost. This affects only
 * postgres.js 3: version 4 never calls `onexecute`, and handles a lost connection by itself.
 */
function shielded(reserved: ReservedSql, state: PoolState): ReservedSql {
  let loss: Error | undefined;
  return viewOf(reserved, {
    unsafe(text: string, values?: unknown[], options?: object) {
      if (loss) throw loss;
      const onexecute = (connection: Connection3) => {
        state.unusable ??= shield(connection, statement, (error) => (loss = error));
        return true;
      };
      const statement = reserved.unsafe(text, values, { ...options, onexecute });
      return statement;
    },
    release() {
      // The pool takes a lost connection back by itself.
      if (!loss) reserved.release();
    },
  });
}
