// A session's stream of losses. It only makes a loss known sooner: keepalives find each one too.

import { after, pause } from '../clock.js';
import { ATTEMPT_MS } from '../transport/call.js';
import { BODY_LENGTH_MAX, readJson } from '../transport/http.js';
import type { Link } from './link.js';

/** A node sends a line every 5 s. */
const SILENCE_MS = 15_000;
/** The pause also comes before the first stream, so that a short block needs no connection for one. */
const PAUSE_MS_MIN = 50;
const PAUSE_MS_MAX = 2000;
/** For nodes that are too old for the stream, or at their limit. */
const REFUSED_PAUSE_MS_MAX = 30_000;

export interface Notice {
  reason?: string;
  lost?: { scope: string; epoch: number; kind: string }[];
}

export interface Listener {
  readonly path: string;
  readonly stopped: AbortSignal;
  /** The stream reports each loss from now on, but none from before. */
  subscribed(): void;
  notified(notice: Notice): void;
}

/** Keeps a stream open until the listener stops. */
export async function followLosses(link: Link, listener: Listener): Promise<void> {
  let pauseMs = PAUSE_MS_MIN;
  let origin: string | undefined;
  for (;;) {
    await pause(pauseMs * (1 + Math.random()), { signal: listener.stopped, isBackground: true });
    if (listener.stopped.aborted) return;
    origin = origin === undefined ? link.pool.preferred : link.pool.next(origin);
    const pauseMsMax = await readStream(link, origin, listener);
    pauseMs = Math.min(pauseMs * (pauseMsMax === REFUSED_PAUSE_MS_MAX ? 8 : 1.5), pauseMsMax);
  }
}

/** Returns the longest pause before the next stream. */
async function readStream(link: Link, origin: string, listener: Listener): Promise<number> {
  const stream = new AbortController();
  const stop = () => stream.abort();
  listener.stopped.addEventListener('abort', stop);
  let cancelTimeout: (() => void) | undefined;
  let lineCount = 0;
  try {
    const response = await link.openStream(() => {
      cancelTimeout = after(2 * ATTEMPT_MS, stop, true);
      return link.pool.send(origin, { method: 'GET', path: `${listener.path}/losses` }, stream.signal);
    });
    if (response.status !== 200) {
      listener.notified((await readJson(response)) ?? {});
      return response.status === 404 || response.status === 429 ? REFUSED_PAUSE_MS_MAX : PAUSE_MS_MAX;
    }
    let rest = '';
    await response.read((piece) => {
      cancelTimeout?.();
      cancelTimeout = after(SILENCE_MS, stop, true);
      const lines = (rest + piece).split('\n');
      rest = lines.pop() ?? '';
      if (rest.length > BODY_LENGTH_MAX) stop();
      for (const line of lines) {
        listener.notified(JSON.parse(line) as Notice);
        if (lineCount++ === 0) listener.subscribed();
      }
    });
  } catch {
    // Whatever has ended the stream, the next node gets its turn.
  } finally {
    cancelTimeout?.();
    listener.stopped.removeEventListener('abort', stop);
    stop();
  }
  return lineCount > 0 ? PAUSE_MS_MIN : PAUSE_MS_MAX;
}
