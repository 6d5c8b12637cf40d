// Strict JSON, as epoch-core reads it. `JSON.parse` alone keeps the last of two equal keys, and makes `1`, `1.0` and
// `1e0` one number. The signer and two readers of such a document could see different values.

import { excerpt, Invalid, quoted } from './invalid.js';

/** The deepest nesting that serde_json accepts. */
const DEPTH_MAX = 127;
/** Matches the tokens of a valid document, except commas and colons. */
const TOKENS = /"(?:[^"\\]|\\.)*"|[{}[\]]|[^\s,:{}[\]"]+/g;
const UTF8 = new TextDecoder('utf-8', { fatal: true, ignoreBOM: true });

/** A number with a sign, a fraction or an exponent, or one that is not below 2^53. No member accepts it. */
class OtherNumber {
  constructor(readonly text: string) {}
}

/** A `number` is always an integer from 0 to 2^53 - 1. */
export type Json = null | boolean | number | string | OtherNumber | Json[] | JsonObject;
export type JsonObject = Map<string, Json>;

/** Parses a document that must be one object. `subject` begins the error's message, as in "the bundle is". */
export function parseObject(bytes: Uint8Array, check: string, subject: string): JsonObject {
  try {
    const text = UTF8.decode(bytes);
    // This checks the syntax, so the reader below can rely on the order of the tokens.
    JSON.parse(text);
    const tokens = (text.match(TOKENS) ?? []).reverse();
    const value = readValue(tokens, 1);
    if (value instanceof Map) return value;
    throw new Error('not an object');
  } catch (error) {
    throw new Invalid(check, `${subject} not a strict JSON object: ${(error as Error).message}`);
  }
}

/** Takes one value from `tokens`, whose next token is the last. */
function readValue(tokens: string[], depth: number): Json {
  const token = tokens.pop() ?? '';
  if (token !== '[' && token !== '{') return readScalar(token);
  if (depth > DEPTH_MAX) throw new Error('it is nested too deeply');
  const items: Json[] = [];
  while (tokens.at(-1) !== ']' && tokens.at(-1) !== '}') items.push(readValue(tokens, depth + 1));
  tokens.pop();
  if (token === '[') return items;
  const object: JsonObject = new Map();
  for (let at = 0; at < items.length; at += 2) {
    const key = items[at] as string;
    if (object.has(key)) throw new Error(`the key ${quoted(key)} is given twice`);
    object.set(key, items[at + 1] ?? null);
  }
  return object;
}

function readScalar(token: string): Json {
  const value = JSON.parse(token) as null | boolean | number | string;
  if (typeof value === 'string' && !value.isWellFormed()) throw new Error('a string has a lone surrogate');
  if (typeof value !== 'number') return value;
  if (!Number.isFinite(value)) throw new Error('a number is out of range');
  return /^\d+$/.test(token) && Number.isSafeInteger(value) ? value : new OtherNumber(token);
}

/** Returns an excerpt of a value, for a message. */
export function shown(value: Json | undefined): string {
  if (value === undefined) return 'missing';
  if (value instanceof OtherNumber) return excerpt(value.text);
  if (value instanceof Map) return 'an object';
  return Array.isArray(value) ? 'a list' : excerpt(JSON.stringify(value));
}
