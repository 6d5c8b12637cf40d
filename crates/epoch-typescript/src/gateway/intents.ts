// A model repeats a tool call that timed out. With the same intent id, the tool runs only once.

import { createHash, randomUUID } from 'node:crypto';
import { membersOf } from './call.js';

export interface Intent {
  id: string;
  /** The hash of the tool and its arguments. */
  call: string;
}

/** The intents of one grant at one server whose results the caller has not got. */
export class UnansweredIntents {
  readonly #intents = new Set<Intent>();
  readonly #tasks = new Map<unknown, Intent>();

  /** The intent of an equal call that got no answer, or else a new one. */
  take(tool: string, args: unknown): Intent {
    const call = createHash('sha256').update(JSON.stringify([tool, args ?? {}], sortKeys)).digest('hex');
    const intent = [...this.#intents].find((it) => it.call === call) ?? { id: randomUUID(), call };
    this.#intents.delete(intent);
    return intent;
  }

  /** A call that has returned a task is unanswered until `endTask`. */
  keep(intent: Intent, taskId?: unknown): void {
    this.#intents.add(intent);
    if (taskId !== undefined) this.#tasks.set(taskId, intent);
  }

  endTask(taskId: unknown): void {
    const intent = this.#tasks.get(taskId);
    if (intent) this.#intents.delete(intent);
    this.#tasks.delete(taskId);
  }
}

function sortKeys(_: string, value: unknown): unknown {
  if (membersOf(value) !== value || Array.isArray(value)) return value;
  return Object.fromEntries(Object.entries(membersOf(value)).sort(([a], [b]) => (a < b ? -1 : 1)));
}
