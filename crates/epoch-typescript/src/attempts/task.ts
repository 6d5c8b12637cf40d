// A task's name, the numbers of its attempts, and the intents that they share.

import { Buffer } from 'node:buffer';
import { hash } from 'node:crypto';
import { UsageError } from '../errors.js';
import { checkName, whole } from '../values.js';

const TASK_BYTES_MAX = 1024;
/** The longest action's name, in bytes, that fits into an intent id after the task's digest. */
const NAME_BYTES_MAX = 218;
/** The longest part of a task's name that is not hashed. Three parts of this length fit in a name. */
const PART_BYTES_MAX = 256;

/** One delivery of a job. The attempt's first grant ends all grants of the task's lower attempts. */
export interface TaskAttempt {
  /** The task's name. All attempts of a job have the same name, and no other job may have it. */
  readonly task: string;
  /** The attempt's number. It starts at 1, and must be higher for each delivery. */
  readonly attempt: number;
}

/**
 * A grant's option for this package's integrations: the cluster forgets the attempt with its last session, so that
 * the task does not count as retried. Nothing then refuses a lower attempt that comes later.
 */
export const FORGET_ATTEMPT = Symbol.for('epochd.forgetAttempt');

export function checkAttempt({ task, attempt }: Partial<TaskAttempt>): TaskAttempt {
  if (task === undefined || attempt === undefined) {
    const missing = task === undefined ? 'task' : 'attempt';
    throw new UsageError(`${missing} is missing; give both, as in { task: job.id, attempt: 1 }`);
  }
  return Object.freeze({ task: checkName('task', task, TASK_BYTES_MAX), attempt: whole('attempt', attempt, 1) });
}

export function optionalAttempt(options: Partial<TaskAttempt>): TaskAttempt | undefined {
  return options.task === undefined && options.attempt === undefined ? undefined : checkAttempt(options);
}

export function describeAttempt({ task, attempt }: TaskAttempt): string {
  return `attempt ${attempt} of ${JSON.stringify(task)}`;
}

/**
 * Returns a task's intent id. Guards store it and the other libraries compute it too, so its form must not change.
 */
export function taskIntent(task: string, name: string): string {
  const intent = `task:${digest(task)}`;
  return name === '' ? intent : `${intent}:${checkName('name', name, NAME_BYTES_MAX)}`;
}

export function isTaskIntent(intent: string): boolean {
  return /^task:[\da-f]{32}(:|$)/.test(intent);
}

/**
 * Joins a job system's ids into a task name. An id that is too long or has invalid characters is hashed, so
 * that no job is refused for its id.
 */
export function taskName(...parts: string[]): string {
  const fits = (part: string) => Buffer.byteLength(part) <= PART_BYTES_MAX && !/[\p{Cc}\p{Surrogate}]/u.test(part);
  return parts.map((part) => (fits(part) ? part : `sha256-${digest(part)}`)).join('/');
}

function digest(text: string): string {
  return hash('sha256', text).slice(0, 32);
}
