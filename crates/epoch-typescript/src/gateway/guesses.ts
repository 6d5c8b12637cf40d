// Guesses the intent id of a call for which the caller gives none. Python's `_guesses.py` has the same algorithm.
//
// A model repeats a call that timed out, without marking it as a retry. If the repeat gets the first call's
// intent id, the tool runs only once. But after another write, an equal call is a new action: a replay of
// scale(3) after scale(0) would report 3 and leave 0.
//
// The retry of a whole task repeats calls too. So within a task, the n-th equal call has the same id in each
// attempt. That holds only if calls use their ids without a gap: the next attempt would run a call again
// under an id that this attempt left unused. So if a call's outcome is unknown, the next equal call borrows
// its id. A replay from the gateway then shows that the first call did use the id, and the second call is
// sent again with a new one.
//
// The test cases are in `tests/guesses.txt`.

import { randomUUID } from 'node:crypto';
import { taskIntent } from '../attempts/task.js';
import type { Lease } from '../lease.js';

export type Outcome =
  // These two outcomes mean that the call has used up its id.
  | 'written'
  | 'replayed'
  // These two outcomes leave the id unused. `no_effect` stands for a read, a refusal, or a call that was not done.
  // A `failed` call may have had an effect.
  | 'no_effect'
  | 'failed'
  // These two outcomes are errors for which the gateway has not marked the outcome. Such a call has used up its
  // id only if the gateway stored it as done. With `error`, the upstream may have acted. With `rejected`, it has
  // not.
  | 'error'
  | 'rejected'
  // The call has started an MCP task, and the caller fetches the task's result.
  | 'delegated'
  | 'unanswered';

/** One transmission of a call. Its times are values of the logical clock in `Guesses`. */
export interface Sending {
  /** Identifies equal calls by server and digest. It is undefined if the call needs no guessed id. */
  readonly call: string | undefined;
  readonly intent: string;
  readonly begunAt: number;
  /** Set if this sending is a retry. It is the time at which the first sending ended without an answer. */
  readonly unansweredAt?: number | undefined;
  /**
   * This sending may have borrowed an earlier call's id, so a replayed answer may belong to that earlier call. This
   * field says which replayed answers belong to the earlier call: none, only errors, or all.
   */
  readonly foreign: 'none' | 'errors' | 'all';
}

/** Tells the grant's attempt of a call's outcome, unless the call has left its intent unused. */
export function recordOutcome(lease: Lease, intent: unknown, outcome: Outcome): void {
  if (typeof intent === 'string' && outcome !== 'no_effect') lease.recordWrite?.(intent, outcome === 'replayed');
}

export function ownsReplay({ foreign }: Sending, { isError }: { isError: boolean }): boolean {
  return foreign === 'none' || (foreign === 'errors' && !isError);
}

/**
 * Guesses intent ids for either tool calls or HTTP requests. One instance serves one grant's block, or all grants
 * that one attempt has of one scope.
 */
export class Guesses {
  #ticks = 0;
  /** The task's ids that are used up, or may be. */
  readonly #taken = new Set<string>();
  /** The sendings that may or may not have used up their id, keyed by call and then by id. */
  readonly #unclear = new Map<string | undefined, Map<string, Sending>>();
  /** The start times of the running calls, other than retries. Each of them may turn out to be a write. */
  readonly #running = new Set<number>();
  /** The start time of the latest call that has written, or may have written. */
  #writtenAt = -1;

  constructor(private readonly taskPrefix?: string) {}

  /** Picks a call's id. The id does not depend on `server`, because workers have no common name for a server. */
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

  /** Records a sending's outcome. A call that started an MCP task can end twice, and the later outcome counts. */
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
      // This sending may have reached the gateway. So an error that is replayed later may be this sending's
      // result, and not that of an earlier call with the same id.
      left = { ...sending, unansweredAt: unansweredAt ?? this.#ticks++, foreign: foreign === 'all' ? 'all' : 'none' };
    } else if (outcome === 'delegated') {
      left = { ...sending, unansweredAt: undefined, foreign: 'all' };
    } else if (outcome === 'error' || (outcome === 'rejected' && !isRetry)) {
      left = { ...sending, unansweredAt: undefined, foreign: foreign === 'all' ? 'all' : 'errors' };
    } else if (isRetry || foreign !== 'none') {
      // This outcome says nothing about the earlier sending with this id.
      left = sending;
    } else {
      // Free the id for the next equal call. Another attempt of the task might not make this call at all, and its
      // later calls must still get the same ids as in this attempt.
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

/**
 * Returns the `Guesses` of a grant. All clients share them, because two clients can reach the same server. An
 * attempt's grants of one scope share them too.
 */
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
