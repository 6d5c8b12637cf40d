// Follows one scope's holder, such as an elected leader.

import type { Cluster } from '../cluster.js';
import { EventsMissed } from '../errors.js';
import type { FollowOptions } from '../options.js';
import { Outage } from '../transport/try.js';
import { checkOptions, checkSignal } from '../values.js';
import { warn } from '../warn.js';
import { type Holding, holdingOf } from './state.js';
import { EventStream, type WireEvent } from './stream.js';

/** The kinds of events after which the scope has a holder. */
const HOLDING_KINDS = ['held', 'granted', 'transferred'];

type Holdings = AsyncGenerator<Holding | undefined, void>;

/** Checks the options at once. The generator connects at its first read. */
export function follow(cluster: Cluster, scope: string, options: FollowOptions): Holdings {
  checkOptions('follow()', options, ['signal']);
  checkSignal(options.signal);
  return holdings(cluster, scope, options.signal);
}

async function* holdings(cluster: Cluster, scope: string, signal?: AbortSignal): Holdings {
  const stopped = AbortSignal.any(signal ? [signal, cluster.closed] : [cluster.closed]);
  // Each change of the holder or its metadata takes a new epoch. A free scope counts as epoch 0.
  let lastEpoch: number | undefined;
  for await (const events of answers(cluster, scope, stopped)) {
    for (const [at, event] of events.entries()) {
      const holding = HOLDING_KINDS.includes(event.kind) ? holdingOf(event) : undefined;
      const epoch = holding?.epoch ?? 0;
      // A handover is a release and a grant in one answer. The scope was never seen without a holder.
      const isPassing = !holding && at < events.length - 1;
      if (isPassing || epoch === lastEpoch || stopped.aborted) continue;
      lastEpoch = epoch;
      yield holding;
    }
  }
  signal?.throwIfAborted();
}

/** Yields each answer's events until `stopped` aborts. After missed events, it begins again with the present state. */
async function* answers(cluster: Cluster, scope: string, stopped: AbortSignal): AsyncGenerator<WireEvent[]> {
  const fromNow = () => new EventStream(cluster, { scope, current: true }, undefined, stopped);
  let stream = fromNow();
  let hasWarned = false;
  try {
    for (;;) {
      try {
        yield await stream.receive();
        hasWarned = false;
      } catch (error) {
        if (stopped.aborted) return;
        if (error instanceof EventsMissed) stream = fromNow();
        else if (!(error instanceof Outage && cluster.pool.hasAnswered)) throw error;
        else if (!hasWarned) warn(`the last known holder of ${JSON.stringify(scope)} may be stale: ${error.message}`);
        hasWarned ||= error instanceof Outage;
      }
    }
  } finally {
    stream.close();
  }
}
