// Validates the options of one guarded write.

import { hash } from 'node:crypto';
import { isTaskIntent } from '../attempts/task.js';
import { UsageError } from '../errors.js';
import type { Lease } from '../lease.js';
import { requireStable } from '../step.js';
import { bytes, checkIntent, checkOptions, checkScope, whole } from '../values.js';
import type { TransactionOptions, WriteOptions } from './types.js';

export const WRITE_OPTIONS = ['intent', 'payload', 'expectedRevision', 'scope'];
const ISOLATION_LEVELS = ['read committed', 'repeatable read', 'serializable'];
const EMPTY_DIGEST = hash('sha256', '');
/** The key of an option for the package's own writes, whose reads raise the fence. They need no barrier. */
export const READS_ARE_FENCED: unique symbol = Symbol('epochd.readsAreFenced');

export interface Write extends WriteOptions {
  scope: string;
  needsBarrier: boolean;
  /** The payload's SHA-256 in hex, if there is an intent. */
  digest?: string;
  /** Set if `digest` is that of the statement, because the caller gave no payload. */
  isDerived?: boolean;
  /** Set if the payload does not tell this write from others under its intent. It is equal in a write's repeats. */
  action?: string | symbol | undefined;
}

export function checkWrite(lease: Lease, options: WriteOptions): Write {
  const { scope = lease.scope, intent, payload, expectedRevision } = options;
  const needsBarrier = lease.needsBarriers && !(READS_ARE_FENCED in options);
  checkScope(scope);
  if (expectedRevision !== undefined) whole('expectedRevision', expectedRevision);
  if (intent === undefined) {
    if (payload !== undefined) throw new UsageError('a payload tells retries of one intent apart; give `intent` too');
    return { scope, needsBarrier, expectedRevision };
  }
  checkIntent(intent);
  requireStable(lease, intent);
  const digest = hash('sha256', bytes('payload', payload ?? ''));
  const write = { scope, needsBarrier, intent, payload, expectedRevision, digest };
  // In one attempt, each use of a task's intent is another action.
  if (isTaskIntent(intent)) return { ...write, action: Symbol() };
  return digest === EMPTY_DIGEST ? { ...write, action: digest } : write;
}

/** Drops a derived payload, so that an intent which was stored without one replays. */
export function dropDerivedPayload(write: Write): void {
  write.action = write.digest;
  write.digest = EMPTY_DIGEST;
  write.isDerived = false;
}

/** Validates the options of `method`, which begins a transaction. Returns the write and the isolation level. */
export function checkTransaction(method: string, lease: Lease, options: TransactionOptions): [Write, string?] {
  checkOptions(method, options, [...WRITE_OPTIONS, 'isolationLevel']);
  const write = checkWrite(lease, options);
  const level = options.isolationLevel;
  if (level === undefined) return [write];
  if (ISOLATION_LEVELS.includes(level)) return [write, level];
  throw new UsageError(`isolationLevel is ${JSON.stringify(level)}; give one of: ${ISOLATION_LEVELS.join(', ')}`);
}
