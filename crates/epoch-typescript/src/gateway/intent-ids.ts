// The intent ids of calls for which the caller gives none.

import { randomUUID } from 'node:crypto';
import { taskIntent } from '../attempts/task.js';

export type CallKind = 'tool' | 'post';

export interface IntentIds {
  /** `digest` is the hash of the tool and its arguments, or of the request. */
  take(digest: string): string;
  /** The call had no effect, so the next equal one can have its id. */
  giveBack(id: string): void;
}

export const RANDOM_IDS: IntentIds = { take: () => randomUUID(), giveBack: () => undefined };

/** Under a task, the n-th equal write in a scope has the same id in each attempt. So a retry gets replays. */
export function taskIds(task: string, kind: CallKind): IntentIds {
  const taken = new Set<string>();
  return {
    take(digest) {
      const stem = taskIntent(task, `${kind}:${digest}:`);
      let count = 1;
      while (taken.has(`${stem}${count}`)) count++;
      taken.add(`${stem}${count}`);
      return `${stem}${count}`;
    },
    giveBack: (id) => void taken.delete(id),
  };
}
