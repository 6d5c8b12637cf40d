// Tells which pools and connections lead to the same database, whatever their driver, address or pooler.

/** Identifies a database by its name and its server's start time. No two servers start in the same microsecond. */
export const DATABASE =
  "pg_catalog.current_database() || ' ' || (EXTRACT(epoch FROM pg_catalog.pg_postmaster_start_time()) * 1e6)::bigint";

export interface Place {
  /** A pool or a connection. It leads to the same database even after that has restarted. */
  route: object;
  /** The value of `DATABASE` that was last read through the route. */
  database: string | undefined;
}

const databases = new WeakMap<object, string>();

export function learnPlace(route: object, database: string): void {
  databases.set(route, database);
}

export function placeOf(route: object): Place {
  return { route, database: databases.get(route) };
}

export function isSamePlace(one: Place, other: Place): boolean {
  return one.route === other.route || (one.database !== undefined && one.database === other.database);
}

export function databaseName({ database = '' }: Place): string {
  return database.replace(/ \d+$/, '');
}
