// Chooses the request ids that order a grant's record writes, so that a delayed copy of a write changes nothing.
//
// An id is the current time in microseconds, so processes that share a grant need no coordination. If another
// process has written with a higher id, the cluster permanently refuses the write under its lower id. The
// write is resent with a new id only if it is certain that it never took effect.

import { nowMs, wallMs } from './clock.js';
import { EpochError, Unavailable } from './errors.js';
import type { Session } from './session.js';
import type { Call } from './transport/pool.js';

export class RecordOrder {
  #lastId = 0;
  #answeredMs = -Infinity;
  #turn: Promise<unknown> = Promise.resolve();

  constructor(private readonly session: Session) {}

  /** Sends one write at a time, so writes take effect in call order, and none overtakes another's retry. */
  write<T>(call: Call): Promise<T> {
    const calledMs = nowMs();
    const { deadlineMs } = this.session.cluster.settings;
    // The deadline includes the wait for earlier writes, but restarts whenever one of them is answered.
    const written = this.#turn.then(() => this.#send<T>(call, Math.max(calledMs, this.#answeredMs) + deadlineMs));
    const noteAnswer = (error?: unknown) => {
      if (!(error instanceof Unavailable)) this.#answeredMs = nowMs();
    };
    this.#turn = written.then(noteAnswer, noteAnswer);
    return written;
  }

  async #send<T>(call: Call, endMs: number): Promise<T> {
    const startMs = nowMs();
    if (startMs >= endMs) throw new Unavailable('nothing was written: earlier writes of the grant got no answer in time');
    const send = (request: Call) => this.session.callAsHolder<T>(request, Math.max(1, Math.ceil(endMs - nowMs())));
    for (let leadMs = 0; ; ) {
      const triedMs = nowMs() - startMs;
      const id = Math.max(wallMs() * 1000, this.#lastId + 1) + Math.ceil(leadMs * 1000);
      this.#lastId = Math.min(id, Number.MAX_SAFE_INTEGER);
      const doubts = { count: 0 };
      try {
        return await send({ ...call, body: { ...call.body, request_id: this.#lastId }, doubts });
      } catch (error) {
        if (!(error instanceof EpochError)) throw error;
        this.#follow(error, doubts.count > 0, endMs);
      } finally {
        if (call.doubts) call.doubts.count += doubts.count;
      }
      // Choose the next id further ahead of the clock. Otherwise a busy writer that is nearer to the leader would
      // overtake every try.
      leadMs = triedMs;
    }
  }

  /** Adopts the higher id that overtook a write. Throws if the write must not be sent again. */
  #follow(error: EpochError, isInDoubt: boolean, endMs: number): void {
    const { reason, highest, forgotten } = error.detail;
    if (typeof highest !== 'number' || typeof forgotten !== 'number') throw error;
    if (isInDoubt && this.#lastId <= forgotten) {
      const cause = 'a try got no answer, and later writes of the grant have overtaken it';
      throw new Unavailable(`${cause}; the outcome is unknown: read the record before you write again`, { reason });
    }
    if (highest >= Number.MAX_SAFE_INTEGER || nowMs() >= endMs) {
      const cause = `nothing was written: other writes of the grant came first, up to request id ${highest}`;
      throw new Unavailable(`${cause}; let fewer processes write under this grant, or take a new one`, { reason });
    }
    this.#lastId = highest;
  }
}
