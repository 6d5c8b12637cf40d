// Signed texts: one payload, signed by one key or by several (RFC 7515, compact form).
//
// A text has one part for each key, joined by commas. The header's `typ` names the kind of text, so that one kind
// cannot be mistaken for another.

import { Buffer } from 'node:buffer';
import { SIGNATURES_MAX } from '../values.js';
import { decode, encode, isBytes32 } from './encoding.js';
import { unknownMember } from './fields.js';
import { Invalid, quoted } from './invalid.js';
import { parseObject, shown } from './json.js';
import type { Key } from './key.js';

export interface TextKind {
  typ: string;
  partBytesMax: number;
}

export const CERTIFICATE: TextKind = { typ: 'epoch+jwt', partBytesMax: 8 * 1024 };
export const BUNDLE: TextKind = { typ: 'epoch-bundle+jwt', partBytesMax: 6 * 1024 };
export const STATEMENT: TextKind = { typ: 'epoch-statement+jwt', partBytesMax: 2 * 1024 };

/** One key's compact JWS. Its three segments are still encoded. */
export interface Part {
  kid: string;
  header: string;
  payload: string;
  signature: string;
}

/** A parsed text whose signatures have not been verified. */
export interface SignedText {
  /** The encoded payload, which all parts share. */
  payload: string;
  parts: Part[];
}

export function parseSigned(kind: TextKind, text: string): SignedText {
  checkSize(text, SIGNATURES_MAX * (kind.partBytesMax + 1) - 1);
  const parts: Part[] = [];
  for (const part of text.split(',')) {
    if (parts.length === SIGNATURES_MAX) {
      throw new Invalid('TooManyParts', `the token has more than ${SIGNATURES_MAX} parts; ask for fewer signatures`);
    }
    checkSize(part, kind.partBytesMax);
    const segments = part.split('.');
    if (segments.length !== 3) throw notCompact();
    const [header = '', payload = '', signature = ''] = segments;
    if (parts.some((other) => other.payload !== payload)) {
      throw new Invalid('PayloadsDiffer', "the token's parts have different payloads; all must sign the same bytes");
    }
    const kid = keyIdOf(kind, header);
    if (parts.some((other) => other.kid === kid)) {
      throw new Invalid('KeyTwice', `the key ${kid} signs twice; give each key's part once`);
    }
    parts.push({ kid, header, payload, signature });
  }
  return { payload: parts[0]?.payload ?? '', parts };
}

export function checkSignature({ kid, header, payload, signature }: Part, key: Key): void {
  if (!key.hasSigned(`${header}.${payload}`, bytesOf(signature))) throw wrongSignature(kid);
}

export function wrongSignature(kid: string): Invalid {
  return new Invalid('Signature', `the signature of the key ${kid} does not verify; do not accept it`);
}

/** Whether the header is written as epochd writes it. */
export function hasCanonicalHeader({ typ }: TextKind, { header, kid }: Part): boolean {
  return header === encode(JSON.stringify({ alg: 'EdDSA', typ, kid }));
}

export function bytesOf(segment: string): Buffer {
  const bytes = decode(segment);
  if (!bytes) throw notCompact();
  return bytes;
}

function notCompact(): Invalid {
  return new Invalid('NotCompact', 'the token is not a compact JWT: three parts of base64url without padding');
}

function checkSize(text: string, bytesMax: number): void {
  const length = Buffer.byteLength(text);
  if (length > bytesMax) {
    throw new Invalid('TooLarge', `the token has ${length} bytes; at most ${bytesMax} are accepted`);
  }
}

/** Validates a header. Any other member could select a key or change how the text is read, as `jwk` or `crit` do. */
function keyIdOf(kind: TextKind, encoded: string): string {
  const header = parseObject(bytesOf(encoded), 'HeaderMalformed', "the token's header is");
  const name = unknownMember(header, ['alg', 'typ', 'kid']);
  if (name !== undefined) {
    throw new Invalid('HeaderMember', `the token's header has the member ${quoted(name)}, which is not allowed there`);
  }
  const alg = header.get('alg');
  if (alg !== 'EdDSA') throw new Invalid('Algorithm', `the token's alg is ${shown(alg)}; it must be "EdDSA"`);
  const typ = header.get('typ');
  if (typ !== kind.typ) throw new Invalid('Type', `the token's typ is ${shown(typ)}; it must be "${kind.typ}"`);
  const kid = header.get('kid');
  if (typeof kid === 'string' && isBytes32(kid)) return kid;
  throw new Invalid('KeyId', `the token's kid is ${shown(kid)}; it must be a key's thumbprint as base64url`);
}
