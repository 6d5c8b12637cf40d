// Strict readers for the members of signed JSON objects: exact types and spellings, no rounding.
//
// Each reader takes the member's dotted path. It looks up the part after the last dot, and errors show the whole path.

import { isBytes32 } from './encoding.js';
import { Invalid, quoted } from './invalid.js';
import type { Json, JsonObject } from './json.js';

/** The one spelling of a UUID. In this spelling, texts sort as the UUIDs do. */
export const UUID = '[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}';
export const JTI_BYTES_MAX = 64;
const ONLY_UUID = new RegExp(`^${UUID}$`);
const ISSUER = new RegExp(`^epochd:(${UUID})$`);

export function unknownMember(map: JsonObject, allowed: readonly string[]): string | undefined {
  return [...map.keys()].find((name) => !allowed.includes(name));
}

export function onlyMembers(map: JsonObject, owner: string, allowed: readonly string[]): void {
  const name = unknownMember(map, allowed);
  if (name === undefined) return;
  throw new Invalid('Unknown', `${owner} has the unknown member ${quoted(name)}; use a version that knows it`);
}

export function malformed(path: string, expected: string): Invalid {
  return new Invalid('Malformed', `the claim ${path} is not ${expected}`);
}

export function value(map: JsonObject, path: string): Json {
  const found = map.get(path.slice(path.lastIndexOf('.') + 1));
  if (found === undefined) throw new Invalid('Missing', `the claim ${path} is missing`);
  return found;
}

export function text(map: JsonObject, path: string): string {
  const found = value(map, path);
  if (typeof found !== 'string') throw malformed(path, 'text');
  return found;
}

export function object(map: JsonObject, path: string): JsonObject {
  const found = value(map, path);
  if (!(found instanceof Map)) throw malformed(path, 'an object');
  return found;
}

export function number(map: JsonObject, path: string, bits: 32 | 53 = 53): number {
  const found = value(map, path);
  if (typeof found !== 'number' || found >= 2 ** bits) throw malformed(path, `an integer from 0 to 2^${bits} - 1`);
  return found;
}

/** Reads a key or a digest, and returns it as base64url. */
export function bytes32(map: JsonObject, path: string): string {
  const found = text(map, path);
  if (!isBytes32(found)) throw malformed(path, '32 bytes as base64url without padding');
  return found;
}

export function uuid(map: JsonObject, path: string): string {
  const found = text(map, path);
  if (!ONLY_UUID.test(found)) throw malformed(path, 'a hyphenated lower-case UUID');
  return found;
}

/** Returns the cluster that `iss` names. */
export function cluster(map: JsonObject): string {
  const id = ISSUER.exec(text(map, 'iss'))?.[1];
  if (id === undefined) throw malformed('iss', 'epochd:<cluster id>');
  return id;
}

/** The dates, in seconds since 1970, and the unique id of a certificate or a statement. */
export interface Validity {
  iat: number;
  exp: number;
  jti: string;
}

/** Reads `iat`, `exp` and `jti`. The caller checks their bounds. */
export function validity(map: JsonObject): Validity {
  return { iat: number(map, 'iat'), exp: number(map, 'exp'), jti: text(map, 'jti') };
}
