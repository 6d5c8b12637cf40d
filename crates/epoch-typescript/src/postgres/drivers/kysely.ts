// The adapter for Kysely.

import { firstColumn, inTransactionAlready, replaceMethod } from './driver.js';
import type { Driver, Observer } from './driver.js';
import { isPlaceholder, rawQuery, requireKyselyDialect, throughDialect } from './kysely-dialect.js';
import type { KyselyAccess, KyselyConnection } from './kysely-dialect.js';
import { type Loan, ORIGINAL } from './loan.js';

export interface Kysely {
  isTransaction: boolean;
  introspection: object;
  withPlugin(plugin: object): Kysely;
  withoutPlugins(): Kysely;
  executeQuery(...values: unknown[]): Promise<unknown>;
  transaction(): { execute<T>(work: (tx: Kysely) => Promise<T>): Promise<T> };
}

export function kysely(db: Kysely): Driver {
  requireKyselyDialect(db);
  const withAccess = throughDialect(db.withoutPlugins());
  let used: KyselyAccess | undefined;
  return {
    isPool: !db.isTransaction,
    async query(sql, parameters = []) {
      const run = async (access: KyselyAccess) => {
        used = access;
        return firstColumn((await access.execute(rawQuery(sql, parameters))).rows);
      };
      // After the first statement, use the connection directly and bypass Kysely's queue. A ROLLBACK in that
      // queue may be waiting for these statements, so queueing them behind it would deadlock.
      return used ? run(used) : withAccess(run);
    },
    async execute({ sql, params }) {
      const { rows, numAffectedRows } = await withAccess((access) => access.execute(rawQuery(sql, [...params])));
      return { rowCount: rows.length || Number(numAffectedRows ?? 0), rows };
    },
    connection: () => used && { identity: used.connection, observe: observe.bind(undefined, used.connection) },
    async transaction(work) {
      if (db.isTransaction) throw inTransactionAlready();
      return db.transaction().execute(work);
    },
    async lend(loan, block) {
      try {
        return await loan.during(() => block(handleOf(db, loan)));
      } finally {
        // Wait until Kysely's queue is empty. Some supported versions of Kysely send ROLLBACK ahead of the
        // queued statements, which would then run outside the transaction.
        await withAccess(() => Promise.resolve());
      }
    },
  };
}

/**
 * Returns a handle that refuses statements after the loan ends. Only recent versions of Kysely refuse them
 * after the transaction's end.
 */
function handleOf(tx: Kysely, loan: Loan): Kysely {
  const handle = tx.withPlugin({
    transformQuery: loan.limit(({ node }: { node: unknown }) => node),
    transformResult: ({ result }: { result: unknown }) => Promise.resolve(result),
  });
  const original = loan.limit(() => tx);
  return Object.assign(handle, {
    // These two methods would bypass the plugin.
    executeQuery: async (...values: unknown[]) => original().executeQuery(...values),
    withoutPlugins: () => handleOf(tx.withoutPlugins(), loan),
    [ORIGINAL]: original,
  });
}

function observe(connection: KyselyConnection, observer: Observer): () => void {
  const { executeQuery, streamQuery } = connection;
  const restoreExecute = replaceMethod(connection, 'executeQuery', async (query, ...rest) => {
    if (isPlaceholder(query)) return executeQuery.call(connection, query, ...rest);
    return (await observer.statement(query.sql, () => executeQuery.call(connection, query, ...rest))) ?? { rows: [] };
  });
  const restoreStream = replaceMethod(connection, 'streamQuery', async function* (...values) {
    const markIdle = observer.busy();
    try {
      yield* streamQuery.apply(connection, values);
    } finally {
      markIdle();
    }
  });
  return () => {
    restoreExecute();
    restoreStream();
  };
}
