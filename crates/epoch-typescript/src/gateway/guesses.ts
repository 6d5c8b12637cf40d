// The intent ids of calls for which the caller gives none. Python's `_guesses.py` is the same.
//
// A model repeats a call that timed out, and says nothing of that. With the first call's intent id,
// the tool runs only once. But after another write, the same call is a new action: a replay of
// scale(3) after scale(0) would report 3 and leave 0.
//
// The retry of a whole task repeats calls too. So under a task, the n-th equal call has the same id in
// each attempt. No id may be skipped, or the task's retry would run the call under it. If it is
// unknown whether a call has used its id, the next equal call borrows it. A replay shows that it was
// used, and that call is then sent again with the next id.
//
// `tests/guesses.txt` has the cases.

import { randomUUID } from 'node:crypto';
import { taskIntent } from '../attempts/task.js';
import type { Lease } from '../lease.js';

export type Outcome =
  // The call has used its id.
  | 'written'
  | 'replayed'
  // It has not. Unlike a read, a refusal or a call that was not done, a failed one may have acted.
  | 'no_effect'
  | 'failed'
  // An error without the gateway's mark, which has used the id if it is stored as done. After
  // `error` the upstream may have acted, unlike after `rejected`.
  | 'error'
  | 'rejected'
  // The call has started an MCP task, and the caller sees to its result.
  | 'delegated'
  | 'unanswered';

/** One sending of a call. Its times are ticks of its `Guesses`. */
export interface Sending {
  /** The server and the digest, unless the call needs no id. */
  readonly call: string | undefined;
  readonly intent: string;
  readonly begunAt: number;
  /** For a retry, when the first sending went unanswered. */
  readonly unansweredAt?: number | undefined;
  /** The replays that answer an earlier call, whose id this one has borrowed. */
  readonly foreign: 'none' | 'errors' | 'all';
}

export function ownsReplay({ foreign }: Sending, { isError }: { isError: boolean }): boolean {
  return foreign === 'none' || (foreign === 'errors' && !isError);
}

/** The tool calls or the HTTP requests of one block, or of one attempt in one scope. */
export class Guesses {
  #ticks = 0;
  /** The task's ids that are used, or may be. */
  readonly #taken = new Set<string>();
  /** For each call, the sendings that may have used their id, by that id. */
  readonly #unclear = new Map<string | undefined, Map<string, Sending>>();
  /** When the new calls began that are still running. Each may turn out to be a write. */
  readonly #running = new Set<number>();
  /** When the latest call began that has written, or that may have. */
  #writtenAt = -1;

  constructor(private readonly taskPrefix?: string) {}

  /** Ids do not cover `server`, because a server has no name that workers share. */
  begin(server: string, digest: string | undefined): Sending {
    const begunAt = this.#ticks++;
    const call = digest === undefined ? undefined : `${server} ${digest}`;
    const unclear = this.#unclear.get(call) ?? new Map<string, Sending>();
    for (const first of unclear.values()) {
      const isRetry = [this.#writtenAt, ...this.#running].every((at) => at < (first.unansweredAt ?? -1));
      if (isRetry && unclear.delete(first.intent)) return { ...first, begunAt };
    }
    this.#running.add(begunAt);
    if (digest === undefined || this.taskPrefix === undefined) {
      return { call, intent: `guess:${randomUUID()}`, begunAt, foreign: 'none' };
    }
    for (let count = 1; ; count++) {
      const intent = `${this.taskPrefix}:${digest}:${count}`;
      const lender = unclear.get(intent);
      if (lender && unclear.delete(intent)) {
        return { call, intent, begunAt, foreign: lender.unansweredAt === undefined ? lender.foreign : 'all' };
      }
      if (this.#taken.has(intent)) continue;
      this.#taken.add(intent);
      return { call, intent, begunAt, foreign: 'none' };
    }
  }

  /** A call that has started an MCP task can end twice. The later outcome counts. */
  end(sending: Sending, outcome: Outcome): void {
    const { call, intent, begunAt, unansweredAt, foreign } = sending;
    const isRetry = unansweredAt !== undefined;
    if (['written', 'failed', 'error', 'delegated'].includes(outcome) || (outcome === 'unanswered' && !isRetry)) {
      this.#writtenAt = Math.max(this.#writtenAt, begunAt);
    }
    this.#running.delete(begunAt);
    if (call === undefined || outcome === 'written' || outcome === 'replayed') return;
    let left: Sending;
    if (outcome === 'unanswered') {
      // A replayed error may now be its own.
      left = { ...sending, unansweredAt: unansweredAt ?? this.#ticks++, foreign: foreign === 'all' ? 'all' : 'none' };
    } else if (outcome === 'delegated') {
      left = { ...sending, unansweredAt: undefined, foreign: 'all' };
    } else if (outcome === 'error' || (outcome === 'rejected' && !isRetry)) {
      left = { ...sending, unansweredAt: undefined, foreign: foreign === 'all' ? 'all' : 'errors' };
    } else if (isRetry || foreign !== 'none') {
      // This outcome says nothing about the earlier sending with this id.
      left = sending;
    } else {
      // The call must not count, since another attempt of the task may not make it.
      this.#taken.delete(intent);
      return;
    }
    const unclear = this.#unclear.get(call) ?? new Map<string, Sending>();
    if (this.taskPrefix !== undefined || left.unansweredAt !== undefined) {
      this.#unclear.set(call, unclear.set(intent, left));
    } else {
      unclear.delete(intent);
    }
  }
}

const byOwner = new WeakMap<object, Map<string, Guesses>>();

/** For all clients together, since two of them can reach one server. An attempt's grants of a scope share them. */
export function guessesOf(lease: Lease, kind: 'tool' | 'post'): Guesses {
  const { attempt, scope } = lease;
  const owner = attempt ?? lease;
  const all = byOwner.get(owner) ?? new Map<string, Guesses>();
  byOwner.set(owner, all);
  const key = `${kind} ${scope}`;
  const guesses = all.get(key) ?? new Guesses(attempt && taskIntent(attempt.task, kind));
  all.set(key, guesses);
  return guesses;
}
