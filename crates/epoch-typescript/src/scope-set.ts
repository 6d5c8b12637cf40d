// Checks the scopes of `grantAny` and `grantAll`, and builds a set's form on the wire.

import { Buffer } from 'node:buffer';
import { UsageError } from './errors.js';
import { checkScope, hasProperty, kindOf } from './values.js';

/** The cluster's limits for a set, and for the scopes that are acquired together. */
const SET_SCOPES_MAX = 1024;
const SET_NAMES_BYTES_MAX = 48 << 10;
const SET_SCOPES_BYTES_MAX = 128 << 10;
const TOGETHER_MAX = 64;
/** How many sets are cached. Calls with a cached set share one copy of it, and skip the checks of its names. */
const RECENT_MAX = 16;

export interface ScopeSet {
  /** The scopes in the caller's order, without repetitions. */
  readonly scopes: readonly string[];
  /** The lowest scope. It stands for the set until one scope is granted. */
  readonly first: string;
  readonly wire: { prefix: string; names: string[] };
}

const recent: ScopeSet[] = [];

export function scopeSetOf(value: unknown): ScopeSet {
  const distinct = new Set<unknown>();
  for (const scope of iterable(value)) {
    if (distinct.add(scope).size > SET_SCOPES_MAX) {
      throw new UsageError(`the set has more than ${SET_SCOPES_MAX} scopes; divide it into smaller sets`);
    }
  }
  const given = [...distinct];
  const isSame = ({ scopes }: ScopeSet) => scopes.length === given.length && scopes.every((it, at) => it === given[at]);
  const known = recent.find(isSame);
  if (known) return known;
  const set = newSet(given.map(checkScope));
  if (recent.unshift(set) > RECENT_MAX) recent.pop();
  return set;
}

function newSet(scopes: string[]): ScopeSet {
  const sorted = scopes.toSorted();
  const [first] = sorted;
  if (first === undefined) throw new UsageError(`the set of scopes is empty; give it 1 to ${SET_SCOPES_MAX} scopes`);
  const last = sorted.at(-1) ?? first;
  let prefix = '';
  // Compare whole code points, because half of a surrogate pair is not valid text.
  for (const character of first) {
    if (!last.startsWith(character, prefix.length)) break;
    prefix += character;
  }
  const names = sorted.map((scope) => scope.slice(prefix.length));
  const bytes = Buffer.byteLength(names.join(''));
  const wholeBytes = bytes + Buffer.byteLength(prefix) * names.length;
  if (wholeBytes > SET_SCOPES_BYTES_MAX || bytes > SET_NAMES_BYTES_MAX) {
    throw new UsageError(
      `the set's scopes have ${wholeBytes} bytes, and ${bytes} without their common prefix, but at most ` +
        `${SET_SCOPES_BYTES_MAX} and ${SET_NAMES_BYTES_MAX} are allowed; use fewer or shorter names`,
    );
  }
  return { scopes, first, wire: { prefix, names } };
}

/** Checks the scopes that are to be acquired together, and keeps their order. */
export function scopeListOf(value: unknown): [string, ...string[]] {
  const scopes = new Set<string>();
  for (const item of iterable(value)) {
    const scope = checkScope(item);
    if (scopes.has(scope)) throw new UsageError(`the scopes have ${JSON.stringify(scope)} twice; give each once`);
    if (scopes.add(scope).size > TOGETHER_MAX) {
      throw new UsageError(`at most ${TOGETHER_MAX} scopes can be acquired together; use fewer, wider scopes`);
    }
  }
  const [first, ...others] = scopes;
  if (first === undefined) throw new UsageError(`the list of scopes is empty; give it 1 to ${TOGETHER_MAX} scopes`);
  return [first, ...others];
}

/** Refuses a string too, whose characters would each become a scope. */
function iterable(value: unknown): Iterable<unknown> {
  const isText = typeof value === 'string' || value instanceof String;
  if (!isText && hasProperty(value, Symbol.iterator)) return value as Iterable<unknown>;
  const kind = isText ? 'one string' : kindOf(value);
  throw new UsageError(`scopes must be an array or another iterable, as in ['a', 'b'], not ${kind}`);
}
