// The intent ids of calls for which the caller gives none.

import { randomUUID } from 'node:crypto';
import { type TaskAttempt, taskIntent } from '../attempts/task.js';
import type { Lease } from '../lease.js';

export interface IntentIds {
  /** `digest` is the hash of the tool and its arguments, or of the request. */
  take(digest: string): string;
  /** The call had no effect, so the next equal one can have its id. */
  giveBack(id: string): void;
}

export const RANDOM_IDS: IntentIds = { take: () => randomUUID(), giveBack: () => undefined };

/** Each entry is a scope and an id. All grants of an attempt count together. */
const takenBy = new WeakMap<TaskAttempt, Set<string>>();

/** Under a task, the n-th equal write in a scope has the same id in each attempt. So a retry gets replays. */
export function intentIdsOf({ attempt, scope }: Lease, kind: 'tool' | 'post'): IntentIds {
  if (!attempt) return RANDOM_IDS;
  const taken = takenBy.get(attempt) ?? new Set<string>();
  takenBy.set(attempt, taken);
  const entry = (id: string) => `${scope}\n${id}`;
  return {
    take(digest) {
      const stem = taskIntent(attempt.task, `${kind}:${digest}:`);
      let count = 1;
      while (taken.has(entry(`${stem}${count}`))) count++;
      taken.add(entry(`${stem}${count}`));
      return `${stem}${count}`;
    },
    giveBack: (id) => void taken.delete(entry(id)),
  };
}
