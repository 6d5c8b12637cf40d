// Statements on pg, several of which can share a round trip.

import { firstColumn, type Query } from './driver.js';
import type { PgClient } from './pg.js';

interface Statement {
  text: string;
  values: (string | null)[];
}

/** The messages of PostgreSQL's extended protocol, as pg's connection sends them. */
type Wire = Record<'parse' | 'bind' | 'describe' | 'execute', (message: object) => void>;

interface PgQuery {
  requiresPreparation: () => boolean;
  prepare: (wire: Wire) => void;
}

type QueryClass = new (config: object, done: (error: Error | null, results: unknown) => void) => PgQuery;

const UNPARSED = { getTypeParser: () => String };
const heldBack = new WeakMap<PgClient, Statement[]>();

export function queryOn(client: PgClient): Query {
  return async (text, values = []) => {
    const config = { text, values, types: UNPARSED };
    const [earlier, kind] = [heldBack.get(client), queryClass(client)];
    heldBack.delete(client);
    const results = await (earlier && kind ? sendTogether(client, kind, earlier, config) : client.query(config));
    return firstColumn(([results].flat().at(-1) as { rows: object[] }).rows);
  };
}

export function aheadOn(client: PgClient): Query | undefined {
  if (!queryClass(client)) return undefined;
  return (text, values = []) => {
    heldBack.set(client, [...(heldBack.get(client) ?? []), { text, values }]);
    return Promise.resolve(undefined);
  };
}

/** Undefined for pg-native, which does not expose the protocol. */
function queryClass(client: PgClient): QueryClass | undefined {
  const kind = (client.constructor as { Query?: QueryClass }).Query;
  return client.connection && kind && 'prepare' in kind.prototype ? kind : undefined;
}

/** One Sync ends them all, so a pooler keeps them together, and an error skips the rest. */
function sendTogether(client: PgClient, kind: QueryClass, earlier: Statement[], last: Statement): Promise<unknown> {
  return new Promise((resolve, reject) => {
    const query = new kind(last, (error, results) => (error ? reject(error) : resolve(results)));
    const sendLast = query.prepare.bind(query);
    query.requiresPreparation = () => true;
    query.prepare = (wire) => {
      for (const { text, values } of earlier) {
        wire.parse({ text });
        wire.bind({ values });
        wire.describe({ type: 'P' });
        wire.execute({});
      }
      sendLast(wire);
    };
    client.query(query);
  });
}
