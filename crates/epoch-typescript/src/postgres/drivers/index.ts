// Recognises a driver's objects by their shape, which a bundler does not change. No driver is imported.

import { UsageError } from '../../errors.js';
import { kindOf } from '../../values.js';
import { type Driver, SUPPORTED } from './driver.js';
import { type Drizzle, drizzle } from './drizzle.js';
import { type Knex, knex } from './knex.js';
import { type Kysely, kysely } from './kysely.js';
import { ORIGINAL } from './loan.js';
import { isPgClient, pgClient, type PgPool, pgPool } from './pg.js';
import { postgresJs, type Sql } from './postgres-js.js';
import { isSequelize, isSequelizeTransaction, sequelizePool, sequelizeTransaction } from './sequelize.js';
import { type EntityManager, typeorm } from './typeorm.js';

export function driverFor(value: unknown): Driver {
  const object = Object(value) as Record<string, unknown> & { [ORIGINAL]?: () => object };
  if (object[ORIGINAL]) return driverFor(object[ORIGINAL]());
  const has = (...names: string[]) => names.every((name) => object[name] !== undefined);
  if (has('query', 'connect', 'totalCount')) return pgPool(value as PgPool);
  if (isPgClient(value)) return pgClient(value);
  if (has('unsafe', 'typed')) return postgresJs(value as Sql);
  if (has('withoutPlugins', 'isTransaction')) return kysely(value as Kysely);
  if (has('transaction', 'selectDistinctOn')) return drizzle(value as Drizzle, driverFor);
  if (has('transactionProvider', 'client')) return knex(value as Knex);
  if (has('manager', 'createQueryRunner') || has('manager', 'startTransaction')) return driverFor(object.manager);
  if (has('transaction', 'findOneByOrFail')) return typeorm(value as EntityManager);
  if (isSequelize(value)) return sequelizePool(value);
  if (isSequelizeTransaction(value)) return sequelizeTransaction(undefined, value);
  if (isSequelize(object.sequelize) || isSequelizeTransaction(object.transaction)) {
    return sequelizeTransaction(object.sequelize, object.transaction);
  }
  if (has('then')) throw new UsageError('this is a promise, and not a database or a transaction; await it first');
  throw new UsageError(
    `${has('$queryRaw') ? 'Prisma' : `this ${kindOf(value)}`} is not a database or a transaction that epochd knows; ` +
      `give one of ${SUPPORTED}`,
  );
}
