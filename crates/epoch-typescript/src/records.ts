// Reads and writes records. A record is one small value for a scope, and only the scope's current grant can write
// it.

import { Buffer } from 'node:buffer';
import { randomUUID } from 'node:crypto';
import type { Cluster } from './cluster.js';
import type { Hold } from './hold.js';
import { RecordOrder } from './record-order.js';
import { requireStable } from './step.js';
import { type Page, pages } from './transport/pages.js';
import { checkIntent, checkOptions, type Duration, durationMs, text, whole } from './values.js';

const TTL_DAYS_MAX = 365;
/**
 * The prefix of an intent that only deduplicates the retries of one call. For such an intent, the cluster need
 * not remember a record after its deletion.
 */
const CALL_ID_PREFIX = 'epochd-call:';

const orders = new WeakMap<Hold, RecordOrder>();

/** A scope's record. It outlives the grant that wrote it, so the next holder can read it. */
export interface ScopeRecord {
  value: Uint8Array | undefined;
  /** The value, read as UTF-8. */
  text: string | undefined;
  /** The revision of the last write or deletion, or 0 if there is no record. */
  revision: number;
  /** The epoch of the grant that wrote or deleted the record. */
  epoch: number | undefined;
  /** When the record expires, if it was written with a `ttl`. */
  expires?: Date;
}

/** A record in a list, without its value. */
export interface RecordInfo {
  scope: string;
  revision: number;
  epoch: number;
  /** The value's length in bytes. */
  size: number;
  written: Date;
  expires?: Date;
  /** The principal whose record limit this record counts against. */
  principal?: string;
}

export interface RecordOptions {
  /** The revision that the record must be at; 0 for no record. */
  expectedRevision?: number | undefined;
  /** Names this change, so that a repeat changes nothing, even from a later holder. */
  intent?: string | undefined;
}

export interface PutRecordOptions extends RecordOptions {
  /**
   * The record expires this long after the write. A grant that is held at that time keeps the record until
   * the grant ends. Default: never.
   */
  ttl?: Duration | undefined;
}

export interface RecordChange {
  revision: number;
  /** True if the intent had already taken effect. `revision` is then the revision of that earlier change. */
  replayed: boolean;
}

interface RecordAnswer {
  value?: string;
  revision: number;
  epoch?: number;
  expires_ms?: number;
}

interface RecordPage extends Page {
  records: (Omit<RecordInfo, 'written' | 'expires'> & { written_ms: number; expires_ms?: number })[];
}

const expiry = (ms: number | undefined) => (ms === undefined ? {} : { expires: new Date(ms) });
const pathOf = (scope: string) => `/v1/record?scope=${encodeURIComponent(scope)}`;

/** @internal */
export async function readRecord(cluster: Cluster, scope: string): Promise<ScopeRecord> {
  const request = { method: 'GET', path: pathOf(scope) } as const;
  const { body } = await cluster.call<RecordAnswer>(request);
  const value = body.value === undefined ? undefined : Buffer.from(body.value, 'base64url');
  const { revision, epoch, expires_ms } = body;
  return { value: value && new Uint8Array(value), text: value?.toString(), revision, epoch, ...expiry(expires_ms) };
}

/** @internal */
export async function listRecords(cluster: Cluster, prefix: string): Promise<RecordInfo[]> {
  const path = `/v1/records?limit=1000&prefix=${encodeURIComponent(text('prefix', prefix))}`;
  const records: RecordInfo[] = [];
  for await (const page of pages(cluster.pool, path, (request) => cluster.call<RecordPage>(request))) {
    for (const { written_ms, expires_ms, ...record } of page.records) {
      records.push({ ...record, written: new Date(written_ms), ...expiry(expires_ms) });
    }
  }
  return records;
}

/** @internal Writes `value` to the record, or deletes the record if there is no `value`. */
export async function changeRecord<T>(hold: Hold, options: PutRecordOptions, value?: Uint8Array): Promise<T> {
  if (value) checkOptions('putRecord()', options, ['expectedRevision', 'intent', 'ttl']);
  else checkOptions('deleteRecord()', options, ['expectedRevision', 'intent']);
  // Every change gets an intent, so that the retries of this call take effect only once.
  const { expectedRevision, intent = CALL_ID_PREFIX + randomUUID(), ttl } = options;
  requireStable(hold, intent);
  const body = {
    value: value && Buffer.from(value).toString('base64url'),
    expected_revision: expectedRevision === undefined ? undefined : whole('expectedRevision', expectedRevision),
    intent_id: checkIntent(intent),
    ttl: ttl === undefined ? undefined : `${durationMs('ttl', ttl, 1000, TTL_DAYS_MAX) / 1000}s`,
  };
  hold.signal.throwIfAborted();
  const doubts = { count: 0 };
  const request = { method: value ? 'PUT' : 'DELETE', path: pathOf(hold.scope), body, doubts } as const;
  const order = orders.getOrInsertComputed(hold, () => new RecordOrder(hold.session));
  const answer = order.write<RecordChange & { ttl?: string; request_id?: number }>(request);
  const change = await answer.catch((error: unknown) => {
    if (doubts.count > 0) hold.recordWrite(intent, false);
    throw error;
  });
  // If several tries were sent, an earlier one may be the write that was replayed.
  hold.recordWrite(intent, change.replayed && doubts.count === 1);
  delete change.request_id;
  delete change.ttl;
  return change as T;
}
