import { Buffer } from 'node:buffer';
import { UsageError } from './errors.js';
import { kindOf, text } from './values.js';

/** Checks an argument. Returns bytes unchanged, and encodes a string as UTF-8. */
export function bytes(name: string, value: unknown): Uint8Array {
  if (typeof value === 'string') return Buffer.from(text(name, value));
  if (ArrayBuffer.isView(value)) return Buffer.from(value.buffer, value.byteOffset, value.byteLength);
  throw new UsageError(`${name} must be a string or a Uint8Array, not ${kindOf(value)}; serialise it first`);
}
