// Kysely, over any dialect for PostgreSQL.

import { type KyselyConnection, rawQuery, requireReached, surviveDisconnect } from './below-kysely.js';
import { firstColumn, hasMethods, inTransactionAlready, replaceMethod, unsupported } from './driver.js';
import type { Driver, Observer } from './driver.js';
import { type Loan, ORIGINAL } from './loan.js';

export interface Kysely {
  isTransaction: boolean;
  withPlugin(plugin: object): Kysely;
  withoutPlugins(): Kysely;
  executeQuery(...values: unknown[]): Promise<unknown>;
  /** Private. */
  getExecutor(): { provideConnection<T>(use: (connection: KyselyConnection) => Promise<T>): Promise<T> };
  transaction(): { execute<T>(work: (tx: Kysely) => Promise<T>): Promise<T> };
}

export function kysely(db: Kysely): Driver {
  if (!hasMethods(db.getExecutor(), 'provideConnection')) throw unsupported('Kysely');
  let used: KyselyConnection | undefined;
  return {
    isPool: !db.isTransaction,
    async query(sql, parameters = []) {
      const query = rawQuery(sql, parameters);
      const run = async (connection: KyselyConnection) => {
        used = connection;
        surviveDisconnect(connection);
        // Kysely's log shows parameters. It wraps the method on the object, and not on its class.
        const ofClass = (Object.getPrototypeOf(connection) as Partial<KyselyConnection>).executeQuery;
        const execute = (parameters.length > 0 ? ofClass : undefined) ?? connection.executeQuery;
        const { rows } = await execute.call(connection, query);
        requireReached(connection);
        return firstColumn(rows);
      };
      // Later statements skip Kysely's queue, where a ROLLBACK may be waiting for them.
      return used ? run(used) : db.getExecutor().provideConnection(run);
    },
    connection: () => used && { identity: used, observe: observe.bind(undefined, used) },
    async transaction(work) {
      if (db.isTransaction) throw inTransactionAlready();
      return db.transaction().execute(work);
    },
    async lend(loan, block) {
      try {
        return await loan.during(() => block(handleOf(db, loan)));
      } finally {
        // Older versions send ROLLBACK ahead of the statements in their queue, which would then run outside.
        await db.getExecutor().provideConnection(() => Promise.resolve());
      }
    },
  };
}

/** Only recent versions of Kysely refuse a statement after the transaction's end. */
function handleOf(tx: Kysely, loan: Loan): Kysely {
  const handle = tx.withPlugin({
    transformQuery: loan.limit(({ node }: { node: unknown }) => node),
    transformResult: ({ result }: { result: unknown }) => Promise.resolve(result),
  });
  const original = loan.limit(() => tx);
  return Object.assign(handle, {
    // These two pass no plugin.
    executeQuery: async (...values: unknown[]) => original().executeQuery(...values),
    withoutPlugins: () => handleOf(tx.withoutPlugins(), loan),
    [ORIGINAL]: original,
  });
}

function observe(connection: KyselyConnection, observer: Observer): () => void {
  const { executeQuery, streamQuery } = connection;
  const restoreExecute = replaceMethod(connection, 'executeQuery', async (query, ...rest) => {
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
