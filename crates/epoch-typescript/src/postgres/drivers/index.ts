// Recognises a driver's objects by their shape, which survives a bundler. None is imported.

import { UsageError } from '../../errors.js';
import { kindOf } from '../../values.js';
import { type Driver, inTransactionAlready, requireLive, whileIdle } from './driver.js';
import { type Kysely, kysely } from './kysely.js';
import { type PgClient, pgClient, type PgPool, pgPool } from './pg.js';
import { postgresJs, type Sql } from './postgres-js.js';

interface Drizzle extends Pick<Driver, 'transaction'> {
  session: { client: object };
}

export function driverFor(value: unknown): Driver {
  const object = Object(value) as Record<string, unknown>;
  const has = (...names: string[]) => names.every((name) => object[name] !== undefined);
  if (has('query', 'connect', 'totalCount')) return pgPool(value as PgPool);
  if (has('query', 'connectionParameters')) return pgClient(value as PgClient);
  if (has('unsafe', 'typed')) return postgresJs(value as Sql);
  if (has('getExecutor', 'isTransaction')) return kysely(value as Kysely);
  if (has('session', 'transaction', 'selectDistinctOn')) return drizzle(value as Drizzle);
  if (has('then')) throw new UsageError('this is a promise, and not a database or a transaction; await it first');
  throw new UsageError(
    `${has('$queryRaw') ? 'Prisma' : `this ${kindOf(value)}`} is not a database or a transaction that epochd knows; ` +
      'give one of pg or postgres.js, or of Kysely or Drizzle over either',
  );
}

/** Drizzle's errors and its log show parameters, so statements go to the driver below it. */
function drizzle(db: Drizzle): Driver {
  const below = driverFor(db.session.client);
  return {
    ...below,
    async transaction(work) {
      if ('rollback' in db) throw inTransactionAlready();
      const run = () =>
        db.transaction(async (tx) => {
          const result = await work(tx);
          await requireLive(driverFor(tx).query);
          return result;
        });
      return below.isPool ? run() : whileIdle(db.session.client, below.query, run);
    },
  };
}
