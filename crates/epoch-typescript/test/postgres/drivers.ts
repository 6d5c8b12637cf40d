// Puts each driver behind one interface. Each pool has one connection, and settings that transform result rows.

import { type Database, kyselyDialect, type Transaction } from 'epochd';
import type { Dialect } from 'kysely';
import type { PgDatabase, PgQueryResultHKT } from 'drizzle-orm/pg-core';
import type { Pool, PoolClient } from 'pg';
import type { Sql, TransactionSql } from 'postgres';

export const DRIVERS = ['', 'kysely/', 'drizzle/'].flatMap((top) =>
  ['pg', 'postgres', 'postgres3'].map((low) => top + low),
);
/** The ORMs, which `grant.transaction` does not support. */
export const ORMS = ['Knex', 'TypeORM', 'Sequelize'];

type Work = (tx: Transaction) => Promise<unknown>;

export interface Db {
  root: Database;
  /** `begin` runs a transaction and `nested` a savepoint, each in the way that the driver's users write it. */
  begin(work: Work): Promise<unknown>;
  nested(tx: unknown, work: Work): Promise<unknown>;
  run(tx: unknown, sql: string): Promise<unknown>;
  close: () => Promise<void>;
}

/** What the query builders and ORMs have logged. */
export const logged: unknown[] = [];

export async function open(driver: string, url: string): Promise<Db> {
  if (ORMS.includes(driver)) return (await import('./orms.js')).openOrm(driver, url);
  if (driver.endsWith('pg')) {
    const { default: pg } = await import('pg');
    const pool = new pg.Pool({ connectionString: url, max: 1 });
    pool.on('connect', (client) => {
      const { BOOL, BYTEA, INT8, JSON, JSONB } = pg.types.builtins;
      for (const type of [BOOL, BYTEA, INT8, JSON, JSONB]) client.setTypeParser(type, () => 'custom');
    });
    if (driver === 'pg') return overPg(pool);
    if (driver.includes('kysely')) {
      const { PostgresDialect } = await import('kysely');
      const dialect = kyselyDialect(pool, (pool) => new PostgresDialect({ pool }));
      return overKysely(dialect, () => pool.end());
    }
    return overDrizzle((await import('drizzle-orm/node-postgres')).drizzle(pool, { logger }), () => pool.end());
  }
  const { default: postgres } = (await import(driver.replace(/.*\//, ''))) as typeof import('postgres');
  const sql = postgres(url, { max: 1, prepare: false, transform: postgres.camel, onnotice: () => undefined });
  const close = () => sql.end({ timeout: 0 });
  if (driver.startsWith('postgres')) return overPostgres(sql, close);
  if (driver.startsWith('drizzle'))
    return overDrizzle((await import('drizzle-orm/postgres-js')).drizzle(sql, { logger }), close);
  const { PostgresJSDialect } = await import('kysely-postgres-js');
  const dialect = kyselyDialect(sql, (postgres) => new PostgresJSDialect({ postgres }));
  return overKysely(dialect, close);
}

const logger = { logQuery: (...values: unknown[]) => void logged.push(values) };

function savepointBy(run: Db['run']): Db['nested'] {
  return async (tx, work) => {
    await run(tx, 'SAVEPOINT mine');
    await work(tx as Transaction).catch(async (error: unknown) => {
      await run(tx, 'ROLLBACK TO mine');
      throw error;
    });
    await run(tx, 'RELEASE mine');
  };
}

function overPg(pool: Pool): Db {
  const run = (tx: unknown, sql: string) => (tx as PoolClient).query(sql);
  async function begin(work: Work) {
    const tx = await pool.connect();
    try {
      await tx.query('BEGIN');
      await work(tx);
      await tx.query('COMMIT');
    } catch (error) {
      await tx.query('ROLLBACK');
      throw error;
    } finally {
      tx.release();
    }
  }
  return { root: pool, begin, nested: savepointBy(run), run, close: () => pool.end() };
}

function overPostgres(root: Sql, close: Db['close']): Db {
  return {
    root,
    begin: (work) => root.begin(work),
    nested: (tx: TransactionSql, work) => tx.savepoint('mine', work),
    run: (tx: TransactionSql, sql) => tx.unsafe(sql).execute(),
    close,
  };
}

async function overKysely(dialect: Dialect, close: Db['close']): Promise<Db> {
  const { CamelCasePlugin, Kysely, ParseJSONResultsPlugin, sql } = await import('kysely');
  const root = new Kysely({
    dialect,
    plugins: [new CamelCasePlugin(), new ParseJSONResultsPlugin()],
    log: logger.logQuery,
  });
  const run = (tx: unknown, text: string) => sql.raw(text).execute(tx as typeof root);
  return { root, begin: (work) => root.transaction().execute(work), nested: savepointBy(run), run, close };
}

function overDrizzle(root: PgDatabase<PgQueryResultHKT>, close: Db['close']): Db {
  return {
    root,
    begin: (work) => root.transaction(work),
    nested: (tx: typeof root, work) => tx.transaction(work),
    run: (tx: typeof root, sql) => tx.execute(sql).execute(),
    close,
  };
}
