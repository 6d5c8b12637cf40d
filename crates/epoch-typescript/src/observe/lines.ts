// Reads the lines of one connection's stream, with a bound on memory and on silence.

import { nowMs, pause } from '../clock.js';
import { onAbort } from '../signals.js';
import { BODY_LENGTH_MAX, type HttpResponse } from '../transport/http.js';
import { CLUSTER_HEADER, type Pool } from '../transport/pool.js';

/** A node sends a line about once a second. After this much silence, it counts as frozen or cut off. */
const SILENCE_MS = 5000;
/** If a slow reader leaves more text than this unread, the connection is dropped. The reader resumes later. */
const UNREAD_LENGTH_MAX = 1 << 20;

/** The connection itself does not keep the process running. A caller that awaits one of its methods does. */
export class Lines {
  /** The cluster and incarnation of the node that sends the lines. */
  home: string | undefined;
  readonly #open = new AbortController();
  readonly #stopListening: () => void;
  readonly #unread: string[] = [];
  #unreadLength = 0;
  #partial = '';
  #ending: Error | undefined;
  #wake: (() => void) | undefined;

  constructor(
    private readonly pool: Pool,
    private readonly origin: string,
    signal: AbortSignal,
  ) {
    this.#stopListening = onAbort(signal, () => this.close());
  }

  /** Sends the request, and runs `refused` on any answer that is not a stream. Returns that result, or undefined. */
  async open<T>(path: string, refused: (response: HttpResponse) => Promise<T>): Promise<T | undefined> {
    const opened = this.pool.send(this.origin, { method: 'GET', path }, this.#open.signal).then((response) => {
      if (response.status !== 200) return refused(response);
      this.home = response.header(CLUSTER_HEADER);
      const read = response.read((piece) => this.#take(piece));
      read.then(
        () => this.close(new Error('the node ended the watch')),
        (error: unknown) => this.close(error as Error),
      );
      return undefined;
    });
    await pause(SILENCE_MS, { event: opened, signal: this.#open.signal });
    // The race prefers `opened` if that has settled.
    return Promise.race([opened, Promise.reject(new Error('no answer in time'))]);
  }

  /** Returns the next line. After the last line, it throws the reason for the connection's end. */
  async next(): Promise<string> {
    const endMs = nowMs() + SILENCE_MS;
    for (;;) {
      const line = this.#unread.shift();
      this.#unreadLength -= line?.length ?? 0;
      if (line !== undefined) return line;
      if (this.#ending) throw this.#ending;
      if (nowMs() >= endMs) throw new Error('the node stopped sending');
      await pause(endMs - nowMs(), { event: new Promise<void>((wake) => (this.#wake = wake)) });
    }
  }

  close(cause = new Error('the connection was closed')): void {
    this.#ending ??= cause;
    this.#stopListening();
    this.#open.abort();
    this.#wake?.();
  }

  #take(piece: string): void {
    if (this.#ending) return;
    const lines = (this.#partial + piece).split('\n');
    this.#partial = lines.pop() ?? '';
    for (const line of lines) {
      this.#unread.push(line);
      this.#unreadLength += line.length;
    }
    if (this.#partial.length > BODY_LENGTH_MAX) this.close(new Error('the answer is too long for a node'));
    if (this.#unreadLength > UNREAD_LENGTH_MAX) this.close(new Error('the reader has fallen behind'));
    this.#wake?.();
  }
}
