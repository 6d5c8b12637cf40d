// Puts Knex, TypeORM and Sequelize behind one interface. Each has one connection, all logging enabled, and
// mappers that transform rows.

import type { Transaction } from 'epochd';
import knex, { type Knex } from 'knex';
import { Sequelize, type Transaction as SequelizeTransaction } from 'sequelize';
import { DataSource, type EntityManager } from 'typeorm';
import { type Db, logged } from './drivers.js';

export interface Orm extends Db {
  /** Starts a transaction without a callback. `commit` rejects if the commit fails. */
  start(): Promise<{ tx: Transaction; commit: () => Promise<unknown> }>;
}

const log = (...values: unknown[]) => void logged.push(values);

export async function openOrm(name: string, url: string): Promise<Orm> {
  if (name === 'Knex') return openKnex(url);
  return name === 'TypeORM' ? openTypeorm(url) : openSequelize(url);
}

function openKnex(connection: string): Orm {
  const root = knex({
    client: 'pg',
    connection,
    pool: { min: 0, max: 1 },
    debug: true,
    log: { debug: log, warn: log, error: log },
    wrapIdentifier: (name, quote) => quote(name.toUpperCase()),
    postProcessResponse: () => 'mapped',
  });
  root.on('query', log).on('query-error', log);
  return {
    root,
    begin: (work) => root.transaction(work),
    nested: (tx: Knex.Transaction, work) => tx.transaction(work),
    run: (tx: Knex.Transaction, sql) => Promise.resolve<unknown>(tx.raw(sql)),
    close: () => root.destroy(),
    async start() {
      const tx = await root.transaction();
      return { tx, commit: () => Promise.all([tx.commit(), tx.executionPromise]) };
    },
  };
}

async function openTypeorm(url: string): Promise<Orm> {
  // Drop the last argument. It is the query runner, which no real logger prints.
  const logQuery = (...values: unknown[]) => log(values.slice(0, -1));
  const logger = { logQuery, logQueryError: logQuery, logQuerySlow: log, logSchemaBuild: log, logMigration: log, log };
  const root = await new DataSource({ type: 'postgres', url, poolSize: 1, logger }).initialize();
  return {
    root,
    begin: (work) => root.transaction(work),
    nested: (tx: EntityManager, work) => tx.transaction(work),
    run: (tx: EntityManager, sql) => tx.query(sql),
    close: () => root.destroy(),
    async start() {
      const tx = root.createQueryRunner();
      await tx.startTransaction();
      return { tx, commit: () => tx.commitTransaction().finally(() => tx.release()) };
    },
  };
}

function openSequelize(url: string): Orm {
  interface Pair {
    transaction: SequelizeTransaction;
  }
  const sequelize = new Sequelize(url, {
    pool: { max: 1 },
    logging: (sql) => log(sql),
    logQueryParameters: true,
    minifyAliases: true,
    query: { nest: true },
    hooks: { beforeQuery: (options) => log(options.bind) },
  });
  return {
    root: sequelize,
    begin: (work) => sequelize.transaction((transaction) => work({ sequelize, transaction })),
    nested: (outer: Pair, work) =>
      sequelize.transaction({ transaction: outer.transaction }, (transaction) => work({ sequelize, transaction })),
    run: ({ transaction }: Pair, sql) => sequelize.query(sql, { transaction }),
    close: () => sequelize.close(),
    async start() {
      const transaction = await sequelize.transaction();
      return { tx: { sequelize, transaction }, commit: () => transaction.commit() };
    },
  };
}
