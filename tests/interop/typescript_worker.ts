// A worker made of the TypeScript recipe, for tests/tests/system/typescript.rs.
//
// Each line of stdin is an order, in JSON. Each gets one line in answer: a step of the order's
// name, or the step "refused". It is compiled in one folder with the recipe.
import { once } from 'node:events';
import { createInterface } from 'node:readline';
import pg from 'pg';
import { Cluster, EpochError } from './cluster.js';
import { Grant, type Terms } from './grant.js';
import { advance, fenced, type Write } from './guard.js';

type Order =
  | ({ step: 'acquire'; scope: string } & Terms)
  | ({ step: 'write'; sql: string; outcome?: string; swallow?: boolean } & Write)
  | { step: 'advance' | 'release' | 'check' | 'lose' };

const cluster = new Cluster(process.env.EPOCHCTL_ENDPOINTS ?? '');
// With one connection, a leaked connection or an open transaction shows in the next order.
const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL, max: 1 });
let grant: Grant;

async function obey(order: Order): Promise<object> {
  switch (order.step) {
    case 'acquire':
      grant = await Grant.acquire(cluster, order.scope, order);
      return { epoch: grant.epoch };
    case 'write':
      return fenced(pool, grant, order, async (db) => {
        await db.query(order.sql).catch((error: unknown) => {
          if (!order.swallow) throw error;
        });
        return order.outcome;
      });
    case 'advance':
      await advance(pool, grant);
      return {};
    case 'release':
      return { released: await grant.release() };
    case 'check':
      grant.signal.throwIfAborted();
      return {};
    case 'lose':
      if (!grant.signal.aborted) await once(grant.signal, 'abort');
      throw grant.signal.reason;
  }
}

for await (const line of createInterface(process.stdin)) {
  const order = JSON.parse(line) as Order;
  try {
    console.log(JSON.stringify({ step: order.step, ...(await obey(order)) }));
  } catch (error) {
    const reason = error instanceof EpochError ? error.reason : null;
    console.log(JSON.stringify({ step: 'refused', reason, message: String(error) }));
  }
}
await pool.end();
