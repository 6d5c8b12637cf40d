// Reads what the cluster and the guards store. Tables are found in the catalog, so a new one is measured too.

import assert from 'node:assert/strict';
import { rmSync } from 'node:fs';
import { sql } from '../../postgres/server.js';
import { type Nodes, run } from '../../support/cluster.js';

export interface Size {
  /** The number of rows. It is absent if the size is that of a file. */
  rows?: number;
  bytes: number;
}

/** The sizes by table name. */
export type Sizes = Record<string, Size>;

/** Where a guard keeps its fences. */
export interface Store {
  /** The value for `epochctl guard --database`. */
  address: string;
  sizes(): Promise<Sizes>;
  hasFence(scope: string): Promise<boolean>;
  /** Runs the maintenance that the database would do by itself during a retention period of realistic length. */
  maintain?(): Promise<unknown>;
}

const GUARD_TABLES = "pg_class WHERE relnamespace = 'epoch_guard'::regnamespace AND relkind = 'r'";

export async function postgresStore(url: string): Promise<Store> {
  const tables = (await sql(url, `SELECT relname FROM ${GUARD_TABLES} ORDER BY 1`)) as string[];
  const ofTables = tables.map(
    (name) => `SELECT json_build_array('${name}',
      json_build_object('rows', count(*), 'bytes', coalesce(sum(pg_column_size(t.*)), 0))) FROM epoch_guard.${name} t`,
  );
  const ofFiles = `SELECT json_build_array('files',
    json_build_object('bytes', sum(pg_total_relation_size(oid)))) FROM ${GUARD_TABLES}`;
  return {
    address: url,
    sizes: async () => Object.fromEntries((await sql(url, [...ofTables, ofFiles].join(';'))) as [string, Size][]),
    hasFence: async (scope) => (await sql(url, 'SELECT 1 FROM epoch_guard.fences WHERE scope = $1', scope)).length > 0,
    // Autovacuum runs only once a minute. A plain VACUUM does the same: it frees space, and rewrites nothing.
    maintain: () => sql(url, `VACUUM ${tables.map((name) => `epoch_guard.${name}`).join()}`),
  };
}

export function sqliteStore(file: string): Store {
  async function select<Row>(query: string): Promise<Row[]> {
    const { stdout } = await run('sqlite3', ['-readonly', '-json', '-cmd', '.timeout 60000', file, query]);
    return JSON.parse(stdout || '[]') as Row[];
  }
  return {
    address: file,
    async sizes() {
      const tables = await select<{ name: string }>("SELECT name FROM sqlite_master WHERE type = 'table' ORDER BY 1");
      const ofTables = tables.map(
        ({ name }) => `SELECT '${name}' AS name, count(*) AS rows,
          (SELECT sum(payload) FROM dbstat WHERE name = '${name}') AS bytes FROM ${name}`,
      );
      const ofFile = "SELECT 'file', NULL, page_count * page_size FROM pragma_page_count, pragma_page_size";
      const sizes = await select<{ name: string; rows: number | null; bytes: number }>([...ofTables, ofFile].join(' UNION ALL '));
      return Object.fromEntries(sizes.map(({ name, rows, bytes }) => [name, { rows: rows ?? undefined, bytes }]));
    },
    hasFence: async (scope) => (await select(`SELECT 1 FROM epoch_fence WHERE scope = '${scope}'`)).length > 0,
  };
}

/** Measures the replicated state by the size of a backup. The log and the history are bounded separately. */
export async function clusterSize(nodes: Nodes): Promise<Size> {
  const file = `${nodes.folder}/measured.backup`;
  await nodes.epochctl('backup', 'save', file);
  const status = await nodes.epochctl('backup', 'status', '--output=json', file);
  rmSync(file);
  const { bytes, sessions, records } = JSON.parse(status) as Record<'bytes' | 'sessions' | 'records', number>;
  const metrics = await nodes.metrics();
  const gauge = (name: string) => Number(new RegExp(`^${name}\\S* (.+)`, 'm').exec(metrics)?.[1] ?? assert.fail(name));
  return { rows: sessions + records + gauge('epochd_scope_rows') + gauge('epochd_tasks_remembered'), bytes };
}
