import { Gate } from '../transport/gate.js';
import type { Pool } from '../transport/pool.js';

const KEEPALIVES_IN_FLIGHT_MAX = 128;
const STREAMS_OPENING_MAX = 16;

/** What the sessions of one client and TTL share. */
export class Link {
  sessions = 0;
  readonly keepalives = new Gate(KEEPALIVES_IN_FLIGHT_MAX);
  readonly #streams = new Gate(STREAMS_OPENING_MAX);

  constructor(readonly pool: Pool) {}

  /** After a failover all streams open again. Leases depend on keepalives, so those that are queued go first. */
  openStream<T>(open: () => Promise<T>): Promise<T> {
    return this.#streams.pass(async () => {
      await this.keepalives.pass(() => Promise.resolve());
      return open();
    });
  }
}
