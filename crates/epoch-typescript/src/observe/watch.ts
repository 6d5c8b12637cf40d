// The public `Watch` class: an async iterator of the changes of holders.

import type { Cluster } from '../cluster.js';
import { UsageError } from '../errors.js';
import type { WatchOptions } from '../options.js';
import { checkOptions, checkScope, checkSignal, text } from '../values.js';
import { checkPrefix } from './state.js';
import { CURSOR, EventStream, type WireEvent } from './stream.js';

/** One change of a scope's holder. */
export interface ScopeEvent {
  kind: 'granted' | 'transferred' | 'released' | 'expired' | 'revoked';
  scope: string;
  /** The new epoch, except after a release or an expiry, where it is the epoch that ended. */
  epoch: number;
  /** The new holder after a grant or a transfer, and otherwise the holder that lost the scope, if there was one. */
  holder: string | undefined;
  /** The metadata of that holder's grant, and when the grant was made. */
  metadata: string | undefined;
  granted: Date | undefined;
  /** The epoch that this event ended, if any, and the history's word for the cause. */
  ended: number | undefined;
  cause: string | undefined;
  /** When the change happened, by the cluster's clock. */
  time: Date;
  /** Pass this to `watch` as `after`, in any process, to go on after this event. */
  cursor: string;
}

/**
 * Delivers each event once and in order, across failures of nodes. Read it with `for await`. Leaving the loop closes
 * the watch, and closing the watch or its client ends the loop.
 *
 * The loop throws `EventsMissed` if the next events are gone. It throws `Unavailable` if no node has served the watch
 * for the client's `deadline`. Another loop over the same watch then goes on without a gap.
 */
export class Watch implements AsyncIterableIterator<ScopeEvent, undefined> {
  readonly #closing = new AbortController();
  readonly #stopped: AbortSignal;
  readonly #signal: AbortSignal | undefined;
  readonly #stream: EventStream;
  #received: WireEvent[] = [];
  /** The read in progress, which concurrent calls of `next` share. */
  #receiving: Promise<void> | undefined;

  private constructor(cluster: Cluster, { scope, prefix = '', after, signal }: WatchOptions) {
    const watched = scope === undefined ? { prefix: checkPrefix(prefix) } : { scope: checkScope(scope) };
    this.#signal = signal;
    this.#stopped = AbortSignal.any([...(signal ? [signal] : []), this.#closing.signal, cluster.closed]);
    this.#stream = new EventStream(cluster, watched, after, this.#stopped);
  }

  /** @internal Resolves at the first answer. Until that gives a cursor, a reconnect could not resume. */
  static async start(cluster: Cluster, options: WatchOptions): Promise<Watch> {
    checkOptions('watch()', options, ['scope', 'prefix', 'after', 'signal']);
    const { scope, prefix, after, signal } = options;
    checkSignal(signal);
    if (scope !== undefined && prefix !== undefined) throw new UsageError('give watch() a scope or a prefix, not both');
    if (after !== undefined && !CURSOR.test(text('after', after))) {
      throw new UsageError(`after: ${JSON.stringify(after)} is not a cursor; give the cursor of a list or an event`);
    }
    const watch = new Watch(cluster, options);
    await watch.#receive();
    return watch;
  }

  async next(): Promise<IteratorResult<ScopeEvent, undefined>> {
    while (!this.#stopped.aborted) {
      const event = this.#received.shift();
      if (event) return { done: false, value: eventOf(event) };
      this.#receiving ??= this.#receive().finally(() => (this.#receiving = undefined));
      await this.#receiving.catch((error: unknown) => {
        if (!this.#stopped.aborted) throw error;
      });
    }
    this.#signal?.throwIfAborted();
    return { done: true, value: undefined };
  }

  return(): Promise<IteratorResult<ScopeEvent, undefined>> {
    this.close();
    return Promise.resolve({ done: true, value: undefined });
  }

  close(): void {
    this.#closing.abort();
  }

  [Symbol.asyncIterator](): this {
    return this;
  }

  [Symbol.dispose](): void {
    this.close();
  }

  async #receive(): Promise<void> {
    this.#received = await this.#stream.receive();
  }
}

function eventOf(event: WireEvent): ScopeEvent {
  const { scope, epoch, holder, metadata, granted_ms, ended, cause, time_ms, cursor } = event;
  const kind = event.kind as ScopeEvent['kind'];
  const granted = granted_ms === undefined ? undefined : new Date(granted_ms);
  return { kind, scope, epoch, holder, metadata, granted, ended, cause, time: new Date(time_ms), cursor };
}
