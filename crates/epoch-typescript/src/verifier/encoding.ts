// Base64url without padding, and one-line values as people paste them.

import { Buffer } from 'node:buffer';

export function encode(text: string): string {
  return Buffer.from(text).toString('base64url');
}

/** Accepts one spelling of each value. `Buffer` alone would skip padding, foreign characters and unused bits. */
export function decode(text: string): Buffer | undefined {
  const bytes = Buffer.from(text, 'base64url');
  return bytes.toString('base64url') === text ? bytes : undefined;
}

export function isBytes32(text: string): boolean {
  return decode(text)?.length === 32;
}

/** Removes a byte-order mark and surrounding white space. `trim` has another idea of white space than Rust has. */
export function trimmed(text: string): string {
  return /^\uFEFF?\p{White_Space}*(.*\P{White_Space})?/su.exec(text)?.[1] ?? '';
}
