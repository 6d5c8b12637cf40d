// The streams on which nodes report lost grants. They only speed up detection: keepalives find every loss too.
//
// A stream's set of sessions is fixed when it connects. New sessions therefore get a new stream, which
// absorbs the existing streams that are no larger than itself. That keeps the streams few, and a session
// seldom moves.

import { after, nowMs, pause } from '../clock.js';
import { TRY_MS } from '../transport/call.js';
import { Gate } from '../transport/gate.js';
import { BODY_LENGTH_MAX, type HttpResponse, readJson } from '../transport/http.js';
import type { Call, Pool } from '../transport/pool.js';

/** The most sessions that a node accepts in one stream, or in one batched keepalive request. */
export const SESSIONS_MAX = 400;
const OPENING_MAX = 16;
/** A stream counts as broken after this much silence. A node sends a line every 5 s. */
const SILENCE_MS = 15_000;
/**
 * A grant is added to a stream between `AGE_MS_MIN` and `AGE_MS_MAX` after it was acquired. A block that ends
 * sooner needs no stream.
 */
const AGE_MS_MIN = 50;
const AGE_MS_MAX = 75;
const PAUSE_MS_MIN = 50;
const PAUSE_MS_MAX = 2000;
/** The longest pause before reconnecting to a node that is at its limit of streams. */
const REFUSED_PAUSE_MS_MAX = 30_000;

export interface Notice {
  session_id?: string;
  reason?: string;
  lost?: { scope: string; epoch: number; kind: string }[];
}

export interface Listener {
  readonly id: string;
  /** Called when a stream starts to cover the session. The stream does not report earlier losses. */
  subscribed(): void;
  notified(notice: Notice): void;
}

/** A stream reconnects until it has no session left. */
interface Stream {
  readonly ids: Set<string>;
  readonly emptied: AbortController;
}

/** One connection of a stream, and what has become of it. */
interface Connection {
  /** The sessions of this connection's stream, and of the smaller streams that it absorbs. */
  ids: string[];
  ending: 'failed' | 'at its limit' | 'served';
}

export class LossStreams {
  /** The listeners of each session. */
  readonly #listeners = new Map<string, Set<Listener>>();
  /** The sessions that have no stream yet, oldest first, each with the time at which it was added. */
  readonly #fresh = new Map<string, number>();
  readonly #streams = new Set<Stream>();
  readonly #streamOf = new Map<string, Stream>();
  readonly #opening = new Gate(OPENING_MAX);
  #hasTimer = false;

  constructor(
    private readonly pool: Pool,
    private readonly keepalives: Gate,
  ) {}

  add(listener: Listener): void {
    const others = this.#listeners.get(listener.id);
    if (others) {
      others.add(listener);
      if (this.#streamOf.has(listener.id)) listener.subscribed();
      return;
    }
    this.#listeners.set(listener.id, new Set([listener]));
    this.#fresh.set(listener.id, nowMs());
    if (!this.#hasTimer) after(AGE_MS_MAX, () => this.#startFresh(), true);
    this.#hasTimer = true;
  }

  delete(listener: Listener): void {
    const { id } = listener;
    const listeners = this.#listeners.get(id);
    if (!listeners?.delete(listener) || listeners.size > 0) return;
    this.#listeners.delete(id);
    this.#fresh.delete(id);
    this.#move(id, undefined);
  }

  #notify(id: string, notice: Notice): void {
    for (const listener of this.#listeners.get(id) ?? []) listener.notified(notice);
  }

  #startFresh(): void {
    const now = nowMs();
    const ids = [...this.#fresh].filter(([, addedMs]) => now - addedMs >= AGE_MS_MIN).map(([id]) => id);
    for (const id of ids) this.#fresh.delete(id);
    this.#start(ids);
    const [oldestMs] = this.#fresh.values();
    this.#hasTimer = oldestMs !== undefined;
    if (oldestMs !== undefined) after(oldestMs + AGE_MS_MAX - now, () => this.#startFresh(), true);
  }

  #start(ids: string[]): void {
    for (let at = 0; at < ids.length; at += SESSIONS_MAX) {
      const stream = { ids: new Set<string>(), emptied: new AbortController() };
      this.#streams.add(stream);
      for (const id of ids.slice(at, at + SESSIONS_MAX)) this.#move(id, stream);
      void this.#follow(stream);
    }
  }

  #move(id: string, to: Stream | undefined): void {
    const from = this.#streamOf.get(id);
    if (from === to) return;
    if (to) this.#streamOf.set(id, to);
    else this.#streamOf.delete(id);
    to?.ids.add(id);
    if (!from?.ids.delete(id) || from.ids.size > 0) return;
    this.#streams.delete(from);
    from.emptied.abort();
  }

  async #follow(stream: Stream): Promise<void> {
    const { signal } = stream.emptied;
    let pauseMs = PAUSE_MS_MIN;
    for (let origin = this.pool.preferred; !signal.aborted; origin = this.pool.next(origin)) {
      const { ending } = await this.#connect(stream, origin);
      if (ending === 'served') pauseMs = PAUSE_MS_MIN;
      else if (ending === 'failed') pauseMs = Math.min(pauseMs * 1.5, PAUSE_MS_MAX);
      else pauseMs = Math.min(pauseMs * 8, REFUSED_PAUSE_MS_MAX);
      await pause(pauseMs * (1 + Math.random()), { signal, isBackground: true });
    }
  }

  async #connect(stream: Stream, origin: string): Promise<Connection> {
    const connection: Connection = { ids: [], ending: 'failed' };
    const open = new AbortController();
    const stop = () => open.abort();
    stream.emptied.signal.addEventListener('abort', stop);
    let cancelTimeout: (() => void) | undefined;
    try {
      const response = await this.#opening.pass(async () => {
        // After a failover, all streams reconnect at once. Let queued keepalives go first, because leases
        // depend on them.
        await this.keepalives.pass(() => Promise.resolve());
        open.signal.throwIfAborted();
        cancelTimeout = after(2 * TRY_MS, stop, true);
        connection.ids = this.#withSmallerStreams(stream);
        return this.pool.send(origin, requestFor(connection.ids), open.signal);
      });
      if (response.status !== 200) return { ...connection, ending: await this.#refused(connection.ids, response) };
      let rest = '';
      await response.read((piece) => {
        cancelTimeout?.();
        cancelTimeout = after(SILENCE_MS, stop, true);
        const lines = (rest + piece).split('\n');
        rest = lines.pop() ?? '';
        if (rest.length > BODY_LENGTH_MAX) stop();
        for (const line of lines) {
          const notice = JSON.parse(line) as Notice;
          this.#notify(notice.session_id ?? '', notice);
          if (open.signal.aborted) return;
          if (connection.ending !== 'served') this.#subscribed(stream, connection);
        }
      });
    } catch {
      // Whatever ended the stream, `#follow` reconnects to the next node.
    } finally {
      cancelTimeout?.();
      stream.emptied.signal.removeEventListener('abort', stop);
      stop();
    }
    return connection;
  }

  #withSmallerStreams(stream: Stream): string[] {
    const ids = [...stream.ids];
    for (const other of [...this.#streams].sort((one, two) => one.ids.size - two.ids.size)) {
      if (other.ids.size > Math.min(ids.length, SESSIONS_MAX - ids.length)) break;
      if (other !== stream) ids.push(...other.ids);
    }
    return ids;
  }

  /**
   * Moves sessions to a stream that has just connected. A session leaves its old stream only at this point, so it
   * is covered by a stream throughout.
   */
  #subscribed(stream: Stream, connection: Connection): void {
    connection.ending = 'served';
    for (const id of connection.ids) {
      const listeners = this.#listeners.get(id);
      if (listeners) this.#move(id, stream);
      for (const listener of listeners ?? []) listener.subscribed();
    }
  }

  async #refused([id = '', ...others]: string[], response: HttpResponse): Promise<Connection['ending']> {
    const { reason } = ((await readJson(response)) ?? {}) as Notice;
    if (others.length === 0) this.#notify(id, { reason });
    return response.status === 429 ? 'at its limit' : 'failed';
  }
}

function requestFor(ids: string[]): Call {
  if (ids.length > 1) return { method: 'POST', path: '/v1/losses', body: { session_ids: ids } };
  return { method: 'GET', path: `/v1/sessions/${ids.join()}/losses` };
}
