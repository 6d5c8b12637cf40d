// The adapter for Knex over pg.

import { type Driver, replaceMethod } from './driver.js';
import { hasEnded, type Orm, ormPool, ormTransaction, requireDialect } from './orm.js';

export interface Knex extends Pick<Driver, 'transaction'> {
  isTransaction?: boolean;
  /** In a transaction, `acquireConnection` returns that transaction's connection, and takes none from the pool. */
  client: { driverName?: string; acquireConnection(): Promise<unknown> };
}

interface KnexTransaction extends Knex {
  isCompleted(): boolean;
  commit: (value?: unknown) => unknown;
}

const KNEX: Orm = { name: 'Knex', example: 'knex.transaction(async (trx) => { await grant.admit(trx); ... })' };

export function knex(db: Knex): Driver {
  requireDialect(KNEX, db.client.driverName, 'pg');
  if (!db.isTransaction) return ormPool(KNEX, async (work) => db.transaction(work));
  const trx = db as KnexTransaction;
  return ormTransaction(KNEX, async (send) => {
    if (trx.isCompleted()) throw hasEnded(KNEX);
    const connection = trx.client.acquireConnection();
    // Delay `commit`. Knex sends it at once, so it would overtake an admission that the caller does not await.
    const { commit } = trx;
    const restore = replaceMethod(trx, 'commit', (value) => connection.then(() => commit.call(trx, value)));
    return connection.then(send).finally(restore);
  });
}
