// Serves a Kysely instance that was made without `kyselyDialect`. Such an instance has no public way
// to its connection, so this file uses Kysely's internal `getExecutor`, and loads `kysely-probes.ts`.

import { hasMethods, unsupported } from './driver.js';
import type { KyselyConnection, KyselyQuery, WithAccess } from './kysely-connection.js';

interface Executor {
  provideConnection<T>(use: (connection: KyselyConnection) => Promise<T>): Promise<T>;
}

let probes: typeof import('./kysely-probes.js') | undefined;

export async function loadProbes(): Promise<void> {
  probes ??= await import(/* webpackMode: "eager" */ './kysely-probes.js');
}

/** @deprecated Make the Kysely instance with `kyselyDialect`, which needs no private part of Kysely. */
export function throughExecutor(db: object): WithAccess {
  const executor = (db as { getExecutor?(): Executor }).getExecutor?.();
  if (!executor || !hasMethods(executor, 'provideConnection')) throw unsupported('Kysely');
  return (use) =>
    executor.provideConnection((connection) => use({ connection, execute: execute.bind(null, connection) }));
}

/**
 * Runs one of the guard's statements, and loads `kysely-probes.ts` afterwards if necessary. The first statement
 * of `grant.admit` must be sent at once, so it cannot wait for that module. The module is loaded in time for the
 * next statement, before the transaction locks a fence.
 */
async function execute(connection: KyselyConnection, query: KyselyQuery): Promise<{ rows: object[] }> {
  probes?.surviveDisconnect(connection);
  // Kysely's log shows parameters. The log wraps the object's method, so the class's method bypasses it.
  const ofClass = (Object.getPrototypeOf(connection) as Partial<KyselyConnection>).executeQuery;
  const executeQuery = (query.parameters.length > 0 ? ofClass : undefined) ?? connection.executeQuery;
  const result = await executeQuery.call(connection, query);
  if (probes) probes.requireReached(connection);
  else await loadProbes();
  return result;
}
