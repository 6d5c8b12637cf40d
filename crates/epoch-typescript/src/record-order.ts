// The request ids that order a grant's record writes, so that a late copy of one changes nothing.
//
// An id is the time in microseconds, so processes that share a grant need not know of each other. If one has written
// with a higher id, the cluster refuses the write for good. It gets a new id only if the old one has never taken effect.

import { nowMs, wallMs } from './clock.js';
import { EpochError, Unavailable } from './errors.js';
import type { Session } from './session.js';
import type { Call } from './transport/pool.js';

export class RecordOrder {
  #lastId = 0;
  #turn: Promise<unknown> = Promise.resolve();

  constructor(private readonly session: Session) {}

  /** Writes take turns, so they take effect in the order of their calls, and none overtakes another's retry. */
  write<T>(call: Call): Promise<T> {
    const written = this.#turn.then(() => this.#send<T>(call));
    this.#turn = written.catch(() => undefined);
    return written;
  }

  async #send<T>(call: Call): Promise<T> {
    const startMs = nowMs();
    for (let leadMs = 0; ; ) {
      const triedMs = nowMs() - startMs;
      const id = Math.max(wallMs() * 1000, this.#lastId + 1) + Math.ceil(leadMs * 1000);
      this.#lastId = Math.min(id, Number.MAX_SAFE_INTEGER);
      const doubts = { count: 0 };
      try {
        return await this.session.callAsHolder<T>({ ...call, body: { ...call.body, request_id: this.#lastId }, doubts });
      } catch (error) {
        if (!(error instanceof EpochError)) throw error;
        // A cluster with such a node is below format 5. The next write tries again, since that may change.
        if (error.message.includes('unknown field `request_id`')) return this.session.callAsHolder<T>(call);
        this.#follow(error, doubts.count > 0, nowMs() - startMs);
      }
      // Without a growing lead, a busy writer that is nearer to the leader would always win.
      leadMs = triedMs;
    }
  }

  /** Goes on from the id that has overtaken a write. Throws if the write must not be sent again. */
  #follow(error: EpochError, isInDoubt: boolean, triedMs: number): void {
    const { reason, highest, forgotten } = error.detail;
    if (typeof highest !== 'number' || typeof forgotten !== 'number') throw error;
    if (isInDoubt && this.#lastId <= forgotten) {
      const cause = 'an attempt got no answer, and later writes of the grant have overtaken it';
      throw new Unavailable(`${cause}; the outcome is unknown: read the record before you write again`, { reason });
    }
    if (highest >= Number.MAX_SAFE_INTEGER || triedMs >= this.session.cluster.settings.deadlineMs) {
      const cause = `nothing was written: other writes of the grant came first, up to request id ${highest}`;
      throw new Unavailable(`${cause}; let fewer processes write under this grant, or take a new one`, { reason });
    }
    this.#lastId = highest;
  }
}
