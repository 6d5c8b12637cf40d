// The code that the adapters for Knex, TypeORM and Sequelize share. They use only the ORMs' public interfaces.
//
// An ORM's logs, hooks and errors show parameters, and its mappers change rows. So the guard's statements go
// directly to the underlying pg client. The guard also watches that client for the transaction's end.

import { UsageError } from '../../errors.js';
import { type Driver, inTransactionAlready, notATransaction, type Query, unsupported } from './driver.js';
import { isPgClient, pgClient } from './pg.js';

export interface Orm {
  name: string;
  /** Example code for error messages, which shows how to admit a write with this ORM. */
  example: string;
}

/**
 * Calls `send` with the transaction's pg client, ahead of the caller's next statement. Fails if the
 * transaction has ended, because the client may be in another caller's transaction by then.
 */
export type Reach = (send: (client: unknown) => ReturnType<Query>) => ReturnType<Query>;

export function ormTransaction(orm: Orm, reach: Reach): Driver {
  let below: Driver | undefined;
  return {
    ...ormPool(orm, () => Promise.reject(inTransactionAlready())),
    isPool: false,
    async query(sql, values) {
      if (below) return below.query(sql, values);
      return reach((client) => {
        if (!isPgClient(client)) throw unsupported(`the driver below ${orm.name}`);
        below = pgClient(client);
        return below.query(sql, values);
      });
    },
    execute: (statement) => below?.execute(statement) ?? Promise.reject(unsupported(orm.name)),
    connection: () => below?.connection(),
  };
}

export function ormPool({ example }: Orm, transaction: Driver['transaction']): Driver {
  const refuse = () => Promise.reject(notATransaction('this is a pool or a database', example));
  return {
    isPool: true,
    admitExample: example,
    query: refuse,
    execute: refuse,
    connection: () => undefined,
    transaction,
    lend: () => Promise.reject(cannotLend(example)),
  };
}

/**
 * Builds the error for calling `grant.transaction` with an ORM. That method needs a `Loan`, which must disable a
 * handle before its transaction ends, and no ORM has a public way to do so.
 */
export function cannotLend(example: string): UsageError {
  return new UsageError(`grant.transaction() does not take Knex, TypeORM or Sequelize; use ${example}`);
}

export function requireDialect({ name }: Orm, found: unknown, expected: string): void {
  if (found === expected) return;
  throw new UsageError(
    `this ${name} is set up for ${JSON.stringify(found)}, and the guard needs PostgreSQL through pg; ` +
      `give one that is set up for "${expected}"`,
  );
}

export function hasEnded({ name }: Orm): UsageError {
  return new UsageError(
    `this ${name} transaction has ended, so the guard cannot cover its writes; ` +
      'await grant.admit() in an open transaction, before anything else in it',
  );
}
