// Decides whether the whole cluster has lost the events after a cursor.

/** How many times a node that does not answer is tried, before the other nodes' answers alone decide. */
const TRIES_MAX = 5;

/**
 * One pass over the nodes, which the first `WATCH_COMPACTED` starts. A restarted node has only the events since its
 * restart, while others may have them all. So the events are gone only when every reachable node says so.
 */
export class CompactionCheck {
  readonly #tries: Map<string, number>;

  constructor(origins: readonly string[]) {
    this.#tries = new Map(origins.map((origin) => [origin, 0]));
  }

  /** Records a failed try. A node that lacks the events needs no further one. */
  failed(origin: string, lacksEvents: boolean): void {
    this.#tries.set(origin, lacksEvents ? TRIES_MAX : (this.#tries.get(origin) ?? 0) + 1);
  }

  /** Returns the node with the fewest tries, or undefined if no node needs another. */
  next(): string | undefined {
    const left = [...this.#tries].filter(([, tries]) => tries < TRIES_MAX);
    return left.sort(([, one], [, other]) => one - other)[0]?.[0];
  }
}
