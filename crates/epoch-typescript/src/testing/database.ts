// The PostgreSQL guard in a test database.
//
// A comment on the guard's schema names the test cluster that pinned the guard. A guard is repinned or
// emptied only if its pin matches that comment, or `replacePin`. The Python package writes the same comment.

import { existsSync } from 'node:fs';
import { createRequire } from 'node:module';
import { resolve } from 'node:path';
import process from 'node:process';
import type pg from 'pg';
import type postgres from 'postgres';
import { EpochError, UsageError } from '../errors.js';
import { text } from '../values.js';

const MARK = 'epochd test cluster ';
/** The guard's tables in which a test's writes leave rows. */
const TABLES = ['call', 'intent', 'proof', 'refusal', 'fence'];

export interface Mark {
  pin: string;
  pid: number;
  folder: string;
}

interface Connection {
  rows(sql: string): Promise<Record<string, string | null>[]>;
  end(): Promise<void>;
}

export class GuardedDatabase {
  readonly url: string;
  readonly #schema: string;
  readonly #mark: Mark;

  constructor(url: string, schema: string, mark: Mark) {
    this.url = text('url', url).trim();
    if (!/^postgres(ql)?:\/\//.test(this.url)) throw new UsageError("the database's URL must begin with postgresql://");
    // Normalise the schema's name as epochctl does, so that epochctl pins the same schema that this class checks.
    this.#schema = `"${text('schema', schema).trim().toLowerCase().replaceAll('"', '""')}"`;
    this.#mark = mark;
  }

  /**
   * Calls `install`, which installs and pins the guard, unless a real cluster or another running test uses the guard.
   */
  async claim(replacePin: string | undefined, install: (flags: string[]) => Promise<unknown>): Promise<void> {
    const db = await connect(this.url);
    try {
      await db.rows("SELECT pg_advisory_lock(hashtext('epochd.testing'))");
      const pin = await this.#currentPin(db);
      if (pin && pin !== this.#mark.pin && pin !== replacePin) await this.#requireAbandoned(db, pin);
      try {
        await install(pin ? ['--replace-pin'] : []);
      } finally {
        // Write the comment even if the installation failed after it had pinned the guard.
        if ((await this.#currentPin(db)) === this.#mark.pin) {
          await db.rows(`COMMENT ON SCHEMA ${this.#schema} IS ${literal(MARK + JSON.stringify(this.#mark))}`);
        }
      }
      if (pin !== this.#mark.pin) await this.#empty(db);
    } finally {
      await db.end();
    }
  }

  /** Empties the guard's tables. Returns false if the database, its server or its guard is gone. */
  async reset(): Promise<boolean> {
    const db = await connect(this.url).catch(() => undefined);
    try {
      if (!db || (await this.#currentPin(db)) !== this.#mark.pin) return false;
      await this.#empty(db);
      return true;
    } finally {
      await db?.end();
    }
  }

  async #currentPin(db: Connection): Promise<string> {
    const isInstalled = await select(db, `to_regproc(${literal(`${this.#schema}.status`)})`);
    return isInstalled && select(db, `${this.#schema}.status() ->> 'pin'`);
  }

  async #requireAbandoned(db: Connection, pin: string): Promise<void> {
    const name = JSON.stringify(await select(db, 'current_database()'));
    const comment = await select(db, `obj_description(to_regnamespace(${literal(this.#schema)}), 'pg_namespace')`);
    const mark = comment.startsWith(MARK) ? (JSON.parse(comment.slice(MARK.length)) as Mark) : undefined;
    if (mark?.pin !== pin) {
      throw new UsageError(
        `the database ${name} may be a real one: its guard trusts a cluster that no test has started. Nothing was ` +
          `changed; check the URL. If it is a test database, drop it, or give replacePin: '${pin}'`,
      );
    }
    if (existsSync(mark.folder) && isRunning(mark.pid)) {
      throw new UsageError(
        `the database ${name} is in use by another test cluster (process ${mark.pid}); stop that cluster first, ` +
          'or give each parallel test file a database of its own',
      );
    }
  }

  async #empty(db: Connection): Promise<void> {
    try {
      await db.rows("SET lock_timeout = '10s'");
      for (const table of TABLES) await db.rows(`DELETE FROM ${this.#schema}.${table}`);
    } catch (cause) {
      const message = `the guard's tables were not emptied: ${String(cause)}; end each test's transactions`;
      throw new EpochError(message, {}, { cause });
    }
  }
}

/** Evaluates `expression` as text. NULL becomes the empty string. */
async function select(db: Connection, expression: string): Promise<string> {
  return (await db.rows(`SELECT CAST(${expression} AS text) AS value`))[0]?.value ?? '';
}

function literal(value: string): string {
  return `E'${value.replace(/['\\]/g, '$&$&')}'`;
}

function isRunning(pid: number): boolean {
  try {
    return process.kill(pid, 0);
  } catch (error) {
    return (error as NodeJS.ErrnoException).code === 'EPERM';
  }
}

/**
 * Loads a package from the user's project, or else from beside this package. It avoids `import.meta`, which
 * Jest cannot compile to CommonJS.
 */
async function load(name: string): Promise<unknown> {
  const beside = async () => ((await import(name)) as { default: unknown }).default;
  for (const find of [createRequire(resolve('package.json')), beside]) {
    try {
      return (await find(name)) as unknown;
    } catch (error) {
      if (!(error as NodeJS.ErrnoException).code?.endsWith('MODULE_NOT_FOUND')) throw error;
    }
  }
  return undefined;
}

async function connect(url: string): Promise<Connection> {
  const nodePostgres = (await load('pg')) as typeof pg | undefined;
  if (nodePostgres) {
    const client = new nodePostgres.Client(url);
    await client.connect();
    return { rows: async (sql) => (await client.query<Record<string, string>>(sql)).rows, end: () => client.end() };
  }
  const loaded = (await load('postgres')) as (typeof postgres & { default?: typeof postgres }) | undefined;
  if (!loaded) throw new UsageError('no PostgreSQL driver is installed; install pg or postgres');
  const pool = (loaded.default ?? loaded)(url, { max: 1 });
  await pool`SELECT 1`.catch(async (error: unknown) => {
    await pool.end();
    throw error;
  });
  return { rows: (sql) => pool.unsafe(sql), end: () => pool.end() };
}
