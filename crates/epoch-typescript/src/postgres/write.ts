// Validates the options of one guarded write.

import { createHash } from 'node:crypto';
import { bytes } from '../bytes.js';
import { UsageError } from '../errors.js';
import type { Lease } from '../lease.js';
import { checkIntent, checkOptions, checkScope, whole } from '../values.js';
import type { TransactionOptions, WriteOptions } from './types.js';

export const WRITE_OPTIONS = ['intent', 'payload', 'expectedRevision', 'scope'];
const ISOLATION_LEVELS = ['read committed', 'repeatable read', 'serializable'];

export interface Write extends WriteOptions {
  scope: string;
  /** The payload's SHA-256 in hex, if there is an intent. */
  digest?: string;
}

export function checkWrite(lease: Lease, options: WriteOptions): Write {
  const { scope = lease.scope, intent, payload, expectedRevision } = options;
  checkScope(scope);
  if (expectedRevision !== undefined) whole('expectedRevision', expectedRevision);
  if (intent === undefined) {
    if (payload !== undefined) throw new UsageError('a payload tells retries of one intent apart; give `intent` too');
    return { scope, expectedRevision };
  }
  const hash = createHash('sha256').update(bytes('payload', payload ?? ''));
  return { scope, intent: checkIntent(intent), payload, expectedRevision, digest: hash.digest('hex') };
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
