// A model repeats a tool call that timed out. With the same intent id, the tool runs only once.
//
// That an equal call is a retry is a guess, and a later write ends it. After scale(3) has timed out
// and scale(0) has run, a replay for the next scale(3) would report 3 and leave the server at 0.

import { createHash } from 'node:crypto';
import { membersOf } from './call.js';
import { type IntentIds, RANDOM_IDS } from './intent-ids.js';

/** `read` is any answer of the server's without an effect. After its error `failed`, the tool may have acted. */
export type Outcome = 'written' | 'read' | 'replayed' | 'refused' | 'failed' | 'unanswered';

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
}

export interface Attempt {
  readonly intent: Intent;
  readonly isRetry: boolean;
  /** The other intents that were unanswered when this attempt began. */
  readonly earlier: Intent[];
}

/** The intents of one grant whose results the caller has not got. */
export class UnansweredIntents {
  readonly #intents = new Set<Intent>();

  constructor(private readonly ids: IntentIds = RANDOM_IDS) {}

  /** The attempt has the intent of an equal call that got no answer, or else a new one. */
  begin(server: object | string, digest: string | undefined): Attempt {
    const unanswered = [...this.#intents];
    const equal = unanswered.filter((other) => other.server === server && other.digest === digest);
    const retried = equal.find((other) => !other.isRunning && other.laterCalls.size === 0);
    if (retried) {
      retried.isRunning = true;
      return { intent: retried, isRetry: true, earlier: unanswered.filter((other) => other !== retried) };
    }
    const id = digest === undefined ? '' : this.ids.take(digest);
    const intent: Intent = { id, server, digest, laterCalls: new Set(), isRunning: true };
    for (const other of unanswered) other.laterCalls.add(intent);
    return { intent, isRetry: false, earlier: unanswered };
  }

  /** A call that has returned a task is unanswered until `endTask`. */
  end({ intent, isRetry, earlier }: Attempt, outcome: Outcome, taskId?: unknown): void {
    intent.isRunning = false;
    intent.taskId = taskId ?? intent.taskId;
    if (outcome === 'written' || (outcome === 'failed' && !isRetry)) {
      for (const other of earlier) this.#intents.delete(other);
    }
    // A retry's refusal or replay does not clear its first attempt.
    if (outcome === 'read' || (!isRetry && (outcome === 'refused' || outcome === 'replayed'))) {
      for (const other of this.#intents) other.laterCalls.delete(intent);
    }
    if (outcome === 'read' || (!isRetry && outcome === 'refused')) this.ids.giveBack(intent.id);
    const lacksResult = outcome === 'unanswered' || taskId !== undefined || (isRetry && outcome === 'refused');
    if (!lacksResult) this.#intents.delete(intent);
    // A retry adds nothing: if its intent is gone, a write has ended the guess meanwhile.
    else if (!isRetry && intent.digest !== undefined) this.#intents.add(intent);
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
