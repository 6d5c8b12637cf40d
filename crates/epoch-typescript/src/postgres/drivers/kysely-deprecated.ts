// Serves a Kysely instance that was made without `kyselyDialect`. Such an instance has no public way
// to its connection, so this file uses Kysely's internal `getExecutor`, and `kysely-probes.ts`.

import { hasMethods, unsupported } from './driver.js';
import type { KyselyConnection, KyselyQuery, WithAccess } from './kysely-connection.js';
import { requireReached, surviveDisconnect } from './kysely-probes.js';

interface Executor {
  provideConnection<T>(use: (connection: KyselyConnection) => Promise<T>): Promise<T>;
}

/** @deprecated Make the Kysely instance with `kyselyDialect`, which needs no private part of Kysely. */
export function throughExecutor(db: object): WithAccess {
  const executor = (db as { getExecutor?(): Executor }).getExecutor?.();
  if (!executor || !hasMethods(executor, 'provideConnection')) throw unsupported('Kysely');
  return (use) =>
    executor.provideConnection((connection) => use({ connection, execute: execute.bind(null, connection) }));
}

async function execute(connection: KyselyConnection, query: KyselyQuery): Promise<{ rows: object[] }> {
  surviveDisconnect(connection);
  // Kysely's log shows parameters. The log wraps the object's method, so the class's method bypasses it.
  const ofClass = (Object.getPrototypeOf(connection) as Partial<KyselyConnection>).executeQuery;
  const executeQuery = (query.parameters.length > 0 ? ofClass : undefined) ?? connection.executeQuery;
  const result = await executeQuery.call(connection, query);
  requireReached(connection);
  return result;
}
