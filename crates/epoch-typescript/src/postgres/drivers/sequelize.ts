// The adapter for Sequelize 6 over pg. A Sequelize transaction has no public way to run a statement, so the
// caller also passes the instance.

import { randomUUID } from 'node:crypto';
import { UsageError } from '../../errors.js';
import { SEQUELIZE_FINISHED } from '../../private-parts.js';
import { type Driver, hasMethods, notATransaction, unsupported } from './driver.js';
import { hasEnded, type Orm, ormPool, ormTransaction, type Reach, requireDialect } from './orm.js';

type QueryHook = (options: { epochdHook?: string }, query: { connection: unknown }) => Promise<void>;

export interface Sequelize extends Pick<Driver, 'transaction'> {
  getDialect(): string;
  query(sql: string, options: object): Promise<unknown>;
  addHook(type: 'beforeQuery', name: string, hook: QueryHook): unknown;
  removeHook(type: 'beforeQuery', name: string): unknown;
}

const SEQUELIZE: Orm = {
  name: 'Sequelize',
  example: 'sequelize.transaction(async (transaction) => { await grant.admit({ sequelize, transaction }); ... })',
};

export function isSequelize(value: unknown): value is Sequelize {
  return hasMethods(value, 'getDialect', 'transaction');
}

export function isSequelizeTransaction(value: unknown): boolean {
  return hasMethods(value, 'afterCommit', 'commit', 'rollback');
}

export function sequelizePool(sequelize: Sequelize): Driver {
  requireSupported(sequelize);
  return ormPool(SEQUELIZE, (work) => sequelize.transaction((transaction) => work({ sequelize, transaction })));
}

export function sequelizeTransaction(sequelize: unknown, transaction: unknown): Driver {
  if (!isSequelize(sequelize)) {
    throw new UsageError(
      'a Sequelize transaction runs no statement without its instance; give both: grant.admit({ sequelize, transaction })',
    );
  }
  requireSupported(sequelize);
  if (!isSequelizeTransaction(transaction)) {
    throw notATransaction('`transaction` is not a transaction of Sequelize', SEQUELIZE.example);
  }
  return ormTransaction(SEQUELIZE, throughHook(sequelize, transaction));
}

function requireSupported(sequelize: Sequelize): void {
  // Refuse Sequelize 7. By default it runs a new transaction inside the enclosing one, so a barrier would return
  // before it was committed.
  if (hasMethods(sequelize, 'startUnmanagedTransaction')) throw unsupported('Sequelize');
  requireDialect(SEQUELIZE, sequelize.getDialect(), 'postgres');
}

/**
 * Reaches the pg client through a `beforeQuery` hook, the only public place that gets the connection.
 * Sequelize checks that the transaction is open both before and after the hook.
 */
function throughHook(sequelize: Sequelize, transaction: unknown): Reach {
  return async (send) => {
    const name = `epochd-${randomUUID()}`;
    let sent: ReturnType<typeof send> | undefined;
    sequelize.addHook('beforeQuery', name, async (options, { connection }) => {
      if (options.epochdHook === name) await (sent = send(connection));
    });
    try {
      await sequelize.query('SELECT 1', { transaction, logging: false, retry: { max: 1 }, epochdHook: name });
    } catch (error) {
      throw SEQUELIZE_FINISHED.test(String(error)) ? hasEnded(SEQUELIZE) : error;
    } finally {
      sequelize.removeHook('beforeQuery', name);
    }
    if (!sent) throw unsupported('Sequelize');
    return sent;
  };
}
