// Receives the events after a cursor, each once and in order, from whichever node serves them.

import { nowMs, pause } from '../clock.js';
import type { Cluster } from '../cluster.js';
import { EventsMissed, nodeTooOld } from '../errors.js';
import { readJson } from '../transport/http.js';
import type { Pool } from '../transport/pool.js';
import { type Failure, failureOf, type Refusal, refusalOf, unavailable } from '../transport/try.js';
import { CompactionCheck } from './compaction.js';
import { Lines } from './lines.js';
import { isUnknownQuery, type WireHolding } from './state.js';

/** The pause between tries. Jitter at most doubles it. */
const PAUSE_MS_MIN = 20;
const PAUSE_MS_MAX = 500;
const COMPACTED = 'WATCH_COMPACTED';
/** The refusals after which another node may still serve the watch. */
const OF_ONE_NODE: unknown[] = [COMPACTED, 'WATCH_LIMIT'];

export const CURSOR = /^\d{1,16}\.\d{1,10}$/;

export interface WireEvent extends WireHolding {
  kind: string;
  epoch: number;
  ended?: number;
  cursor: string;
  time_ms: number;
  cause?: string;
}

interface Line {
  events?: WireEvent[];
  cursor?: string;
  error?: { reason: string; detail: string };
}

/** With `current`, the stream begins with an event that gives the scope's state. */
export type Watched = { prefix: string } | { scope: string; current?: true };

export class EventStream {
  readonly #pool: Pool;
  #origin: string;
  #lines: Lines | undefined;
  /** The cluster and incarnation that the cursor belongs to, once a node has answered. */
  #home: string | undefined;
  #compaction: CompactionCheck | undefined;

  /** `cursor` is the position up to which everything has been received. Without one, the stream starts now. */
  constructor(
    private readonly cluster: Cluster,
    private readonly watched: Watched,
    private cursor: string | undefined,
    private readonly signal: AbortSignal,
  ) {
    this.#pool = cluster.background;
    this.#origin = cluster.pool.preferred;
  }

  /** Returns the new events of the next answer, which may have none. After an error, another call resumes. */
  async receive(): Promise<WireEvent[]> {
    const failures = new Map<string, Failure>();
    let endMs: number | undefined;
    for (let pauseMs = PAUSE_MS_MIN; ; pauseMs = Math.min(pauseMs * 1.5, PAUSE_MS_MAX)) {
      this.signal.throwIfAborted();
      const origin = this.#origin;
      const outcome = await this.#tryOnce().catch((error: unknown) => failureOf(this.#pool, error));
      this.signal.throwIfAborted();
      if (Array.isArray(outcome)) return outcome;
      this.close();
      // The deadline starts at the first failure, so that a pause of this process does not use it up.
      endMs ??= nowMs() + this.cluster.settings.deadlineMs;
      failures.set(origin, this.#unlessFinal(outcome));
      this.#moveOn(failures, nowMs() >= endMs);
      await pause(pauseMs * (1 + Math.random()), { signal: this.signal });
    }
  }

  /** Closes the connection. */
  close(): void {
    this.#lines?.close();
    this.#lines = undefined;
  }

  async #tryOnce(): Promise<WireEvent[] | Refusal | Failure> {
    let lines = this.#lines;
    if (!lines) {
      const origin = this.#origin;
      lines = this.#lines = new Lines(this.#pool, origin, this.signal);
      const refused = await lines.open(this.#path(), async (response) =>
        refusalOf(this.#pool, origin, response.status, await readJson(response)),
      );
      if (refused) return refused;
    }
    // After a restore, the same cursor names another place in another log.
    if (this.#home !== undefined && lines.home !== this.#home) return { refusal: missed('the cluster was restored') };
    const { events, cursor = '', error } = JSON.parse(await lines.next()) as Line;
    // Even a denial is not final here. The next try has the current token, and its refusal is final.
    if (error) return { cause: error.detail, reason: error.reason };
    if (!events || !CURSOR.test(cursor)) return { cause: "the answer is not an epochd node's" };
    if (this.#wantsCurrent && !['held', 'free'].includes(events[0]?.kind ?? '')) {
      return { refusal: nodeTooOld('follow()') };
    }
    this.#home = lines.home;
    return this.#accept(events, cursor);
  }

  get #wantsCurrent(): boolean {
    return 'current' in this.watched && this.cursor === undefined;
  }

  #path(): string {
    const { watched, cursor } = this;
    const query = new URLSearchParams('scope' in watched ? { scope: watched.scope } : watched);
    if (cursor !== undefined) query.set('after', cursor);
    if (this.#wantsCurrent) query.set('current', 'true');
    return `/v1/watch?${query.toString()}`;
  }

  /** Returns the events that are new. A lagging node never moves the cursor back. */
  #accept(events: WireEvent[], cursor: string): WireEvent[] {
    const before = this.cursor;
    if (before !== undefined && !isAfter(cursor, before)) return [];
    this.cursor = cursor;
    // Only an advance ends the check. A node whose log never reaches the cursor sends empty answers before it refuses.
    this.#compaction = undefined;
    return events.filter((event) => before === undefined || isAfter(event.cursor, before));
  }

  #unlessFinal(outcome: Refusal | Failure): Failure {
    if (!('refusal' in outcome)) return outcome;
    const { refusal } = outcome;
    if (this.#wantsCurrent && isUnknownQuery(refusal)) throw nodeTooOld('follow()');
    if (refusal instanceof EventsMissed || !OF_ONE_NODE.includes(refusal.reason)) throw refusal;
    return { cause: refusal.message, reason: refusal.reason };
  }

  /** Picks the node for the next try, or throws if there is to be none. */
  #moveOn(failures: Map<string, Failure>, isLate: boolean): void {
    const pool = this.#pool;
    const { origins } = pool.route;
    const origin = this.#origin;
    const reason = failures.get(origin)?.reason;
    pool.failed(origin, !reason || reason === 'WRONG_CLUSTER');
    if (reason === COMPACTED) this.#compaction ??= new CompactionCheck([...origins, this.cluster.pool.preferred]);
    this.#compaction?.failed(origin, reason === COMPACTED);
    const untried = this.#compaction?.next();
    this.#origin = untried ?? pool.next(origin);
    if (this.#compaction && (isLate || !untried)) {
      this.#compaction = undefined;
      throw missed('no reachable node has them any more, or the cluster was restored');
    }
    const isAstray = origins.every((each) => failures.get(each)?.reason === 'WRONG_CLUSTER');
    if (isLate || isAstray) throw unavailable(failures);
  }
}

function missed(cause: string): EventsMissed {
  const message = `the watch has missed events: ${cause}; list the scopes, and watch after that list's cursor`;
  return new EventsMissed(message, { reason: COMPACTED });
}

function isAfter(cursor: string, other: string): boolean {
  const [index = 0, offset = 0] = cursor.split('.').map(Number);
  const [otherIndex = 0, otherOffset = 0] = other.split('.').map(Number);
  return index === otherIndex ? offset > otherOffset : index > otherIndex;
}
