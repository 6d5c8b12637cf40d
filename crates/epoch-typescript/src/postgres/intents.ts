// Keeps two actions from sharing an intent where the guard cannot tell them apart, because their payloads are equal.
//
// Invariant: only a replay is refused. A repeat after a rollback is no replay, so it always passes.

import { Buffer } from 'node:buffer';
import { hash } from 'node:crypto';
import { isTaskIntent } from '../attempts/task.js';
import { type Detail, IntentReused, upgradeStep, UsageError } from '../errors.js';
import type { Lease } from '../lease.js';
import type { Statement } from './drivers/driver.js';
import { isSamePlace, type Place, placeOf } from './places.js';
import type { Write } from './write.js';

const UPGRADE_STEP = upgradeStep('Give each action its own intent');
/** Bounds the memory of a grant that lives for months. The intent that was used first is forgotten first. */
const INTENTS_MAX = 16_384;

type Use = Place & Pick<Write, 'action'>;

/** The uses of each intent in a scope: by attempt, or else by step or grant. */
const tables = new WeakMap<object, Map<string, Use[]>>();

function usesOf(lease: Lease, { scope, intent }: Write): Use[] {
  const table = tables.getOrInsertComputed(lease.intentUser, () => new Map());
  const uses = table.getOrInsert(JSON.stringify([scope, intent]), []);
  const [oldest = ''] = table.keys();
  if (table.size > INTENTS_MAX) table.delete(oldest);
  return uses;
}

/** Whether another action has used the write's intent in the database behind `route`. */
export function isTaken(lease: Lease, write: Write, route: object): boolean {
  const place = placeOf(route);
  const isOther = (use: Use) => isSamePlace(use, place) && use.action !== write.action;
  return write.action !== undefined && usesOf(lease, write).some(isOther);
}

/**
 * Gives the intent to the write's action. Returns a function that takes it back, for a write that is not known to be
 * stored: the caller may then repeat it.
 */
export function take(lease: Lease, write: Write, route: object): () => void {
  if (write.action === undefined) return () => undefined;
  const uses = usesOf(lease, write);
  const own = { ...placeOf(route), action: write.action };
  const keep = (isKept: (use: Use) => boolean) => uses.splice(0, uses.length, ...uses.filter(isKept));
  keep((use) => !isSamePlace(use, own));
  uses.push(own);
  return () => void keep((use) => use !== own);
}

/** Builds the error of a write whose intent names another action. */
export function reused({ scope, intent, payload }: Write, detail: Detail = {}): IntentReused {
  const message =
    `INTENT_REUSED: the intent ${JSON.stringify(intent)} names another action in ${JSON.stringify(scope)}, so nothing ` +
    "was written; use one intent for each action, as in g.taskIntent('debit') and g.taskIntent('credit'). If this " +
    `retries one statement with other values, give execute a payload that all its tries share ${UPGRADE_STEP}`;
  const error = new IntentReused(message, { reason: 'INTENT_REUSED', scope, intent, ...detail });
  return Object.assign(error, { intent, payload });
}

/** Makes `statement` the payload of a write that has none. A task's attempts may differ in their values. */
export function withStatement(write: Write, statement: Statement): Write {
  if (write.intent === undefined || isTaskIntent(write.intent)) return write;
  // A payload lets a retry have other parameters, but not another statement.
  if (write.payload !== undefined) return { ...write, action: statementDigest({ ...statement, params: [] }) };
  return { ...write, digest: statementDigest(statement), isDerived: true, action: undefined };
}

/** Returns the SHA-256 of a statement and its parameters, in hex. Guards store it, so its form must not change. */
export function statementDigest({ sql, params }: Statement): string {
  return hash('sha256', JSON.stringify([sql, formOf(params, [])]));
}

/** Returns a form of `value` that is equal in every process. `outer` has the objects that contain the value. */
function formOf(value: unknown, outer: unknown[]): unknown {
  if (value === undefined || value === null) return null;
  if (typeof value === 'string' || typeof value === 'number' || typeof value === 'bigint') return String(value);
  if (typeof value === 'boolean') return value;
  if (ArrayBuffer.isView(value)) {
    return { bytes: Buffer.from(value.buffer, value.byteOffset, value.byteLength).toString('base64') };
  }
  if (typeof value !== 'object' || outer.includes(value) || 'toPostgres' in value) throw withoutForm();
  const inner = (item: unknown) => formOf(item, [...outer, value]);
  if (Array.isArray(value)) return value.map(inner);
  if ('toJSON' in value && typeof value.toJSON === 'function') return inner((value.toJSON as () => unknown)());
  // A plain object's prototype has no prototype, also if it comes from another realm, as under Jest.
  if (Object.getPrototypeOf(Object.getPrototypeOf(value) ?? Object.prototype) !== null) throw withoutForm();
  const names = Object.keys(value).sort();
  return { fields: names.map((name) => [name, inner((value as Record<string, unknown>)[name])]) };
}

function withoutForm(): UsageError {
  return new UsageError(
    "execute tells an intent's retry from another action by its parameters, and cannot compare one of these; " +
      `give it a payload that names what it writes ${UPGRADE_STEP}`,
  );
}
