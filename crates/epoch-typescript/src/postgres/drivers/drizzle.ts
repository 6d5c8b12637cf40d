// The adapter for Drizzle. Drizzle's errors and log show parameters, so the guard uses the underlying driver
// directly.

import { requirePart } from '../../private-parts.js';
import { viewOf } from '../../view.js';
import { type Driver, inTransactionAlready, whileIdle } from './driver.js';

export interface Drizzle extends Pick<Driver, 'transaction'> {
  /** Every statement goes through `session.client`. */
  session: { client: object };
  _: object;
  /** The builders of relational queries, by table. Each builder has its own reference to the session. */
  query: Record<string, object>;
}

export function drizzle(db: Drizzle, driverFor: (client: object) => Driver): Driver {
  requirePart('drizzleSession', db);
  const { session } = db;
  const { client } = session;
  const below = driverFor(client);
  return {
    ...below,
    async transaction(work) {
      if ('rollback' in db) throw inTransactionAlready();
      const run = () => db.transaction(work);
      return below.isPool ? run() : whileIdle(client, below.query, run);
    },
    // The block gets a view of `db`. Drizzle commits through `db` itself, so `db` must keep its original session.
    lend: (loan, block) => below.lend(loan, (lent) => block(withSession(db, viewOf(session, { client: lent })))),
  };
}

function withSession(db: Drizzle, session: object): Drizzle {
  const builders = Object.entries(db.query).map(([table, builder]) => {
    requirePart('drizzleBuilder', builder);
    return [table, viewOf(builder, { session })] as const;
  });
  return viewOf(db, { session, _: { ...db._, session }, query: Object.fromEntries(builders) });
}
