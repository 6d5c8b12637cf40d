// Kysely, over any dialect for PostgreSQL.

import { type KyselyConnection, surviveDisconnect } from './below-kysely.js';
import { type Driver, firstColumn, inTransactionAlready, type Observer, replaceMethod, requireLive } from './driver.js';

export interface Kysely {
  isTransaction: boolean;
  getExecutor(): { provideConnection<T>(use: (connection: KyselyConnection) => Promise<T>): Promise<T> };
  transaction(): { execute<T>(work: (tx: Kysely) => Promise<T>): Promise<T> };
}

export function kysely(db: Kysely): Driver {
  let used: KyselyConnection | undefined;
  return {
    isPool: !db.isTransaction,
    async query(sql, parameters = []) {
      const query = { sql, parameters, query: { kind: 'RawNode', sqlFragments: [sql], parameters: [] } };
      const run = async (connection: KyselyConnection) => {
        used = connection;
        surviveDisconnect(connection);
        // Kysely's log shows parameters. It wraps the method on the object, and not on its class.
        const ofClass = (Object.getPrototypeOf(connection) as Partial<KyselyConnection>).executeQuery;
        const execute = (parameters.length > 0 ? ofClass : undefined) ?? connection.executeQuery;
        return firstColumn((await execute.call(connection, query)).rows);
      };
      // Later statements skip Kysely's queue, where a ROLLBACK may be waiting for them.
      return used ? run(used) : db.getExecutor().provideConnection(run);
    },
    connection: () => used && { identity: used, observe: observe.bind(undefined, used) },
    async transaction(work) {
      if (db.isTransaction) throw inTransactionAlready();
      return db.transaction().execute(async (tx) => {
        const result = await work(tx);
        await requireLive(kysely(tx).query);
        return result;
      });
    },
  };
}

function observe(connection: KyselyConnection, observer: Observer): () => void {
  const original = connection.executeQuery.bind(connection);
  return replaceMethod(connection, 'executeQuery', async (query, ...rest) => {
    return (await observer.statement(query.sql, () => original(query, ...rest))) ?? { rows: [] };
  });
}
