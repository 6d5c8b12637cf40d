// A model repeats a tool call that timed out. With the same intent id, the tool runs only once.
//
// That an equal call is a retry is a guess, and a later write ends it. After scale(3) has timed out
// and scale(0) has run, a replay for the next scale(3) would report 3 and leave the server at 0.
//
// Under a task no id may be skipped, or the task's retry would run the call under it. If it is unknown
// whether a call has used its id, the next equal call borrows it. A replay shows that it was used, and
// that call is then sent again with the next id.

import { createHash } from 'node:crypto';
import type { Lease } from '../lease.js';
import { membersOf } from './call.js';
import { type CallKind, type IntentIds, RANDOM_IDS, taskIds } from './intent-ids.js';

/** `read` is any result without an effect. After `failed` the tool may have acted, unlike after `invalid`. */
export type Outcome = 'written' | 'read' | 'replayed' | 'refused' | 'invalid' | UnclearEnd;
/** These do not show whether a call has used its id. */
type UnclearEnd = 'failed' | 'unanswered';

interface Intent {
  readonly id: string;
  /** An MCP client, or a gateway's origin. */
  readonly server: object | string;
  /** The hash of the tool and its arguments. A call with the caller's own intent id has none. */
  readonly digest: string | undefined;
  /** New calls that began after this one went unanswered, and may have written. */
  readonly laterCalls: Set<Intent>;
  isRunning: boolean;
  taskId?: unknown;
  /** For a borrowed id, how the earlier call ended. */
  borrowedFrom: UnclearEnd | undefined;
}

export interface Sending {
  readonly intent: Intent;
  readonly isRetry: boolean;
  /** The other intents that were unanswered when this sending began. */
  readonly earlier: Intent[];
}

const byOwner = new WeakMap<object, Map<string, UnansweredIntents>>();

/** For all clients together, since two of them can reach one server. An attempt's grants of a scope share them. */
export function intentsOf(lease: Lease, kind: CallKind): UnansweredIntents {
  const { attempt, scope } = lease;
  const owner = attempt ?? lease;
  const all = byOwner.get(owner) ?? new Map<string, UnansweredIntents>();
  byOwner.set(owner, all);
  const key = `${kind} ${scope}`;
  const intents = all.get(key) ?? new UnansweredIntents(attempt && taskIds(attempt.task, kind));
  all.set(key, intents);
  return intents;
}

/** Whether a replay answers this call, and not the one whose id it has borrowed. */
export function ownsReplay({ intent: { borrowedFrom } }: Sending, replay: 'success' | 'failure'): boolean {
  return borrowedFrom === undefined || (borrowedFrom === 'failed' && replay === 'success');
}

/** The intents whose results the caller has not got. */
export class UnansweredIntents {
  readonly #intents = new Set<Intent>();
  /** The calls whose ids can be borrowed, by id. */
  readonly #unclear = new Map<string, [Intent, UnclearEnd]>();

  constructor(private readonly ids: IntentIds = RANDOM_IDS) {}

  /** The sending has the intent of an equal call that got no answer, or else a new one. */
  begin(server: object | string, digest: string | undefined): Sending {
    const unanswered = [...this.#intents];
    const isEqual = (other: Intent) => other.server === server && other.digest === digest;
    const retried = unanswered.find((other) => isEqual(other) && !other.isRunning && other.laterCalls.size === 0);
    if (retried) {
      retried.isRunning = true;
      this.#unclear.delete(retried.id);
      return { intent: retried, isRetry: true, earlier: unanswered.filter((other) => other !== retried) };
    }
    const [lender, borrowedFrom] = [...this.#unclear.values()].find(([other]) => isEqual(other)) ?? [];
    if (lender) this.#unclear.delete(lender.id);
    const id = lender?.id ?? (digest === undefined ? '' : this.ids.take(digest));
    const intent: Intent = { id, server, digest, laterCalls: new Set(), isRunning: true, borrowedFrom };
    for (const other of unanswered) other.laterCalls.add(intent);
    return { intent, isRetry: false, earlier: unanswered };
  }

  /** A call that has returned a task is unanswered until `endTask`. */
  end({ intent, isRetry, earlier }: Sending, outcome: Outcome, taskId?: unknown): void {
    intent.isRunning = false;
    intent.taskId = taskId ?? intent.taskId;
    if (outcome === 'written' || (outcome === 'failed' && !isRetry)) {
      for (const other of earlier) this.#intents.delete(other);
    }
    // A retry's refusal or replay does not clear its first sending.
    const wasNotForwarded = !isRetry && (outcome === 'refused' || outcome === 'replayed');
    if (outcome === 'read' || outcome === 'invalid' || wasNotForwarded) {
      for (const other of this.#intents) other.laterCalls.delete(intent);
    }
    const lacksResult = outcome === 'unanswered' || taskId !== undefined || (isRetry && outcome === 'refused');
    this.#settleId(intent, lacksResult ? 'unanswered' : outcome);
    // A replay may now be its own.
    if (lacksResult && (intent.borrowedFrom === 'failed' || taskId !== undefined)) intent.borrowedFrom = undefined;
    if (!lacksResult) this.#intents.delete(intent);
    // A retry adds nothing: if its intent is gone, a write has ended the guess meanwhile.
    else if (!isRetry && intent.digest !== undefined) this.#intents.add(intent);
  }

  #settleId(intent: Intent, outcome: Outcome): void {
    if (this.ids === RANDOM_IDS || intent.digest === undefined) return;
    const offer = (end: UnclearEnd) => this.#unclear.set(intent.id, [intent, end]);
    // Only the gateway knows which errors count as done.
    if (outcome === 'failed' || outcome === 'invalid') offer('failed');
    else if (outcome === 'unanswered') offer(outcome);
    else if (outcome === 'refused' && intent.borrowedFrom) offer(intent.borrowedFrom);
    else if (outcome === 'refused' || outcome === 'read') this.ids.giveBack(intent.id);
  }

  endTask(server: object, taskId: unknown): void {
    for (const intent of this.#intents) {
      if (intent.server === server && intent.taskId === taskId) this.#intents.delete(intent);
    }
  }
}

export function digestOf(tool: string, args: unknown): string {
  return createHash('sha256').update(JSON.stringify([tool, args ?? {}], sortKeys)).digest('hex');
}

function sortKeys(_: string, value: unknown): unknown {
  if (membersOf(value) !== value || Array.isArray(value)) return value;
  return Object.fromEntries(Object.entries(membersOf(value)).sort(([a], [b]) => (a < b ? -1 : 1)));
}
