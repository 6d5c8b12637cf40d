// The adapter for TypeORM over pg.

import { type Driver, notATransaction } from './driver.js';
import { hasEnded, type Orm, ormPool, ormTransaction, requireDialect } from './orm.js';
import { type PgClient, pgClient } from './pg.js';

interface DataSource {
  options: { type: string };
}

interface QueryRunner {
  isReleased: boolean;
  isTransactionActive: boolean;
  /** Returns the runner's connection. The first call takes the connection from the pool. */
  connect(): Promise<PgClient>;
}

export interface EntityManager {
  dataSource?: DataSource;
  /** TypeORM 0.3's name for `dataSource`. */
  connection?: DataSource;
  /** Undefined in the manager of a whole data source. */
  queryRunner?: QueryRunner;
  transaction<T>(isolationLevel: string, work: (manager: unknown) => Promise<T>): Promise<T>;
}

const TYPEORM: Orm = {
  name: 'TypeORM',
  example: 'dataSource.transaction(async (manager) => { await grant.admit(manager); ... })',
};

export function typeorm(manager: EntityManager): Driver {
  requireDialect(TYPEORM, (manager.dataSource ?? manager.connection)?.options.type, 'postgres');
  const runner = manager.queryRunner;
  // Pass the barrier's isolation level to TypeORM. The barrier cannot set it once a subscriber has run a query.
  if (!runner) return ormPool(TYPEORM, (work) => manager.transaction('READ COMMITTED', work));
  if (runner.isReleased) throw hasEnded(TYPEORM);
  if (runner.isTransactionActive) return ormTransaction(TYPEORM, (send) => runner.connect().then(send));
  const idle = () => Promise.reject(notATransaction('the query runner is not in a transaction', TYPEORM.example));
  return {
    ...ormTransaction(TYPEORM, idle),
    transaction: async (work) => pgClient(await runner.connect()).transaction(work),
  };
}
