// Records: one small value for each scope, which only its current grant can write.

import { Buffer } from 'node:buffer';
import { randomUUID } from 'node:crypto';
import type { Cluster } from './cluster.js';
import type { Hold } from './hold.js';
import { checkIntent, checkOptions, whole } from './values.js';

/** It outlives the grant that wrote it: the next holder reads it. */
export interface ScopeRecord {
  value: Uint8Array | undefined;
  /** The value, read as UTF-8. */
  text: string | undefined;
  /** That of the value or of its deletion; 0 if there is no record. */
  revision: number;
  /** That of the grant that wrote or deleted it. */
  epoch: number | undefined;
}

export interface RecordOptions {
  /** The revision that the record must be at; 0 for no record. */
  expectedRevision?: number | undefined;
  /** Names this change, so that a repeat changes nothing, even from a later holder. */
  intent?: string | undefined;
}

export interface RecordChange {
  revision: number;
  /** The intent had taken effect before, with this revision. */
  replayed: boolean;
}

const pathOf = (scope: string) => `/v1/record?scope=${encodeURIComponent(scope)}`;

/** @internal */
export async function readRecord(cluster: Cluster, scope: string): Promise<ScopeRecord> {
  const request = { method: 'GET', path: pathOf(scope) } as const;
  const { body } = await cluster.call<{ value?: string; revision: number; epoch?: number }>(request);
  const value = body.value === undefined ? undefined : Buffer.from(body.value, 'base64url');
  return { value: value && new Uint8Array(value), text: value?.toString(), revision: body.revision, epoch: body.epoch };
}

/** @internal Without a value, it deletes the record. */
export async function changeRecord<T>(hold: Hold, options: RecordOptions, value?: Uint8Array): Promise<T> {
  checkOptions(value ? 'putRecord()' : 'deleteRecord()', options, ['expectedRevision', 'intent']);
  // With an intent, the retries of this call count once.
  const { expectedRevision, intent = randomUUID() } = options;
  const body = {
    value: value && Buffer.from(value).toString('base64url'),
    expected_revision: expectedRevision === undefined ? undefined : whole('expectedRevision', expectedRevision),
    intent_id: checkIntent(intent),
  };
  hold.signal.throwIfAborted();
  return hold.session.callAsHolder<T>({ method: value ? 'PUT' : 'DELETE', path: pathOf(hold.scope), body });
}
