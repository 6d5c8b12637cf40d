// Delivers the cluster's newest trust bundle to PostgreSQL guards, which fetch nothing themselves.
//
// A write needs an import only if the guard lacks its key. Without a delivery, the guard would keep trusting a retired
// key for as long as the writers use other keys.
//
// Invariant: a delivery neither fails the transaction that it runs in, nor waits for another importer. That transaction
// may still roll back. So a delivery counts only when a later transaction finds that the guard has the bundle.

import { nowMs } from '../clock.js';
import type { ChainDocuments } from '../trust-chain.js';
import { warn } from '../warn.js';
import type { Query } from './drivers/driver.js';
import { databaseName, placeOf } from './places.js';

/** The pause after another importer was in the way, or the connection failed. */
const PAUSE_MS_UNDECIDED = 5000;
/** The pause after a refusal. The guard's owner may add a pin or a privilege at any time. */
const PAUSE_MS_REFUSED = 60_000;
/** The pause after a success. A restore of the database may bring an earlier bundle back. */
const PAUSE_MS_DELIVERED = 300_000;
/** After this many undecided tries, the delivery is reported. */
const UNDECIDED_TRIES_QUIET = 12;
/** After this many imports that were rolled back, the delivery is reported. */
const ROLLBACKS_QUIET = 4;
/** Above this many guards, those whose pause is over are forgotten. */
const GUARDS_MAX = 1024;
/**
 * The SQLSTATEs of a lock time-out, a serialization failure, a deadlock and a read-only transaction. The outcome is
 * empty if the transaction has ended meanwhile.
 */
const UNDECIDED = /^(55P03|40001|40P01|25006|$)/;
/** The SQLSTATE class of the guard's refusals. */
const REFUSAL = 'ZE';

// A DO block takes no parameters and returns nothing, so a setting carries both. The block is needed because it
// catches the error in the server. postgres.js fails a transaction after any error, even one inside a savepoint.
const STORE = `SELECT (pg_catalog.set_config('epochd.bundles', $1::text, true) <> ''
  AND pg_catalog.has_language_privilege('plpgsql', 'USAGE'))::text`;
const importInto = (schema: string) => `DO $$
DECLARE
  lock_timeout text := pg_catalog.current_setting('lock_timeout');
  outcome text;
BEGIN
  BEGIN
    PERFORM pg_catalog.set_config('lock_timeout', '50ms', true);
    outcome := CASE WHEN "${schema}".import_bundles(pg_catalog.current_setting('epochd.bundles')::jsonb)
      THEN 'imported' ELSE 'known' END;
    PERFORM pg_catalog.set_config('lock_timeout', lock_timeout, true);
  EXCEPTION WHEN OTHERS OR query_canceled THEN
    outcome := SQLSTATE || ' ' || SQLERRM;
  END;
  PERFORM pg_catalog.set_config('epochd.bundles', outcome, true);
END $$`;
const OUTCOME = `SELECT pg_catalog.json_build_array(
  coalesce(pg_catalog.current_setting('epochd.bundles', true), ''), pg_catalog.txid_current()::text)::text`;

/** The state of one chain's delivery to one guard. */
interface Attempted {
  repeatAtMs: number;
  /** Until this time, only a call that commits the import by itself delivers. */
  makesWayUntilMs: number;
  /** The id of the transaction that has imported the chain. */
  importer?: string;
  /** How often the chain was imported since the guard was last found to have it. */
  imports: number;
  undecidedTries: number;
  wasReported?: boolean;
}

/** For each chain, its deliveries by schema and database. So a new connection costs no delivery. */
const deliveries = new WeakMap<ChainDocuments, Map<string, Attempted>>();

/** The deliveries to the guard in one schema, behind one pool or connection. */
export class Courier {
  constructor(
    readonly route: object,
    readonly schema: string,
  ) {}

  /** Whether a call should deliver the chain. `commits` says whether the call can commit the import by itself. */
  isDue(chain: ChainDocuments, { commits }: { commits: boolean }): boolean {
    const last = deliveries.get(chain)?.get(this.#key);
    if (!last) return true;
    return last.repeatAtMs <= nowMs() && (commits || last.makesWayUntilMs <= nowMs());
  }

  /** Imports the chain in the open transaction. Resolves to the imported text if the guard has changed. */
  async deliver(query: Query, chain: ChainDocuments, { commits }: { commits: boolean }): Promise<string | undefined> {
    const { newest, whole } = chain;
    const delivery = this.#delivery(chain);
    // Pause first, so that concurrent writes do not all deliver.
    delivery.repeatAtMs = nowMs() + PAUSE_MS_UNDECIDED;
    // The newest bundle is usually enough, and the guard would parse every bundle of a chain.
    let text = newest;
    let [outcome, transaction] = await this.#import(query, text);
    if (outcome.startsWith(REFUSAL) && whole !== newest) {
      text = whole;
      [outcome, transaction] = await this.#import(query, text);
    }
    if (outcome === 'imported') {
      // The pause grows with each import that was rolled back, until it outlasts this writer's transactions. Otherwise
      // such a writer would always be in the way of those that commit.
      const pauseMs = PAUSE_MS_UNDECIDED * (2 ** delivery.imports - 1);
      delivery.makesWayUntilMs = nowMs() + Math.min(pauseMs, PAUSE_MS_DELIVERED);
      delivery.repeatAtMs = -Infinity;
      if (delivery.imports >= ROLLBACKS_QUIET && !commits) {
        this.#report(delivery, 'the transactions that import them keep rolling back');
      }
      delivery.imports += 1;
      delivery.importer = transaction;
      return text;
    }
    if (outcome === 'known') {
      if (transaction === delivery.importer) {
        // The importing transaction sees its own import, and may still roll back.
        delivery.repeatAtMs = -Infinity;
      } else {
        delivery.repeatAtMs = nowMs() + PAUSE_MS_DELIVERED;
        delivery.imports = 0;
      }
      return undefined;
    }
    if (!UNDECIDED.test(outcome)) delivery.repeatAtMs = nowMs() + PAUSE_MS_REFUSED;
    else if (++delivery.undecidedTries < UNDECIDED_TRIES_QUIET) return undefined;
    this.#report(delivery, outcome);
    return undefined;
  }

  get #key(): string {
    return `${this.schema} ${placeOf(this.route).database ?? ''}`;
  }

  #delivery(chain: ChainDocuments): Attempted {
    const guards = deliveries.getOrInsertComputed(chain, () => new Map());
    const last = guards.get(this.#key);
    if (last) return last;
    if (guards.size >= GUARDS_MAX) {
      for (const [key, { repeatAtMs }] of guards) if (repeatAtMs <= nowMs()) guards.delete(key);
    }
    const delivery = { repeatAtMs: -Infinity, makesWayUntilMs: -Infinity, imports: 0, undecidedTries: 0 };
    guards.set(this.#key, delivery);
    return delivery;
  }

  /** Resolves to `imported`, `known` or the error, and the id of the transaction. */
  async #import(query: Query, text: string): Promise<[string, string]> {
    if ((await query(STORE, [text])) !== 'true') return ['this role lacks USAGE on the language plpgsql', ''];
    await query(importInto(this.schema));
    return JSON.parse(String(await query(OUTCOME))) as [string, string];
  }

  /** Warns, only once, that the guard lacks the chain. */
  #report(delivery: Attempted, cause: string): void {
    if (delivery.wasReported) return;
    delivery.wasReported = true;
    const name = databaseName(placeOf(this.route));
    warn(
      `the guard of the database ${name} has not taken the cluster's trust bundles, and may still trust a retired ` +
        `key: ${cause}`,
    );
  }
}
