// Argument checks. They accept any type, because no compiler checks the calls of JavaScript programs.
//
// Temporal's workflow code imports this file, so it must not use Node's modules.

import { UsageError } from './errors.js';

/** Text with units, such as `"30s"` or `"1m 30s"`, or a number of milliseconds. */
export type Duration = string | number;

/** The cluster's bound for TTLs, waits, stall limits and lock delays. */
const DURATION_MS_MAX = 86_400_000;
/** The most signatures that a certificate can have, since a cluster has at most this many voters. */
export const SIGNATURES_MAX = 9;
/** A shorter lock delay is refused, because the user most likely meant the number as seconds. */
const LOCK_DELAY_MS_MIN = 100;
const UNITS: [RegExp, number][] = [
  [/^(ms|msecs?|millis|milliseconds?)$/, 1],
  [/^(s|secs?|seconds?)$/, 1000],
  [/^(m|mins?|minutes?)$/, 60_000],
  [/^(h|hrs?|hours?)$/, 3_600_000],
  [/^(d|days?)$/, 86_400_000],
];

export function durationMs(name: string, value: unknown, leastMs = 0, daysMax = 1): number {
  const ms = typeof value === 'string' ? parseDuration(value.trim()) : value;
  const shown = typeof value === 'string' ? JSON.stringify(value) : String(value);
  if (typeof ms !== 'number' || Number.isNaN(ms)) {
    throw new UsageError(`${name}: ${shown} is not a duration; give text such as "30s", or a number of milliseconds`);
  }
  if (ms < leastMs || ms > daysMax * DURATION_MS_MAX) {
    const most = daysMax === 1 ? '24 h' : `${daysMax} days`;
    const unit = typeof value === 'number' ? ' ms' : '';
    throw new UsageError(`${name}: ${shown}${unit} is out of range; give from ${leastMs} ms to ${most}, such as "30s"`);
  }
  return Math.ceil(ms);
}

/** Parses a wait, which is a duration or has no limit. */
export function waitMs(value: unknown): number {
  if (value === Infinity || (typeof value === 'string' && value.trim() === 'forever')) return Infinity;
  try {
    return durationMs('wait', value);
  } catch (error) {
    throw new UsageError(`${(error as Error).message}, or "forever" for no limit`);
  }
}

export function lockDelayMs(value: unknown): number {
  return durationMs('lockDelay', value) && durationMs('lockDelay', value, LOCK_DELAY_MS_MIN);
}

/**
 * Parses a duration into milliseconds, and returns NaN for invalid text. A unit is required, because epochctl and
 * Python read a bare number as seconds.
 */
function parseDuration(value: string): number {
  if (value === '0') return 0;
  let ms = 0;
  const rest = value.replace(/(\d+(?:\.\d+)?)\s*([a-z]+)\s*/gy, (_, count: string, unit: string) => {
    ms += Number(count) * (UNITS.find(([names]) => names.test(unit))?.[1] ?? NaN);
    return '';
  });
  return value && !rest ? Number(ms.toFixed(6)) : NaN;
}

export function text(name: string, value: unknown): string {
  if (typeof value !== 'string') throw new UsageError(`${name} must be a string, not ${kindOf(value)}`);
  if (!value.isWellFormed()) throw new UsageError(`${name} is not valid Unicode; remove its lone surrogate`);
  return value;
}

/** Checks a string or an array of strings, and returns an array. */
export function texts(name: string, value: unknown): string[] {
  return (Array.isArray(value) ? value : [value]).map((item) => text(name, item));
}

/** Returns bytes without a copy, and encodes a string as UTF-8. */
export function bytes(name: string, value: unknown): Uint8Array {
  if (typeof value === 'string') return new TextEncoder().encode(text(name, value));
  if (ArrayBuffer.isView(value)) return new Uint8Array(value.buffer, value.byteOffset, value.byteLength);
  throw new UsageError(`${name} must be a string or a Uint8Array, not ${kindOf(value)}; serialise it first`);
}

export function whole(name: string, value: unknown, least = 0, most = Number.MAX_SAFE_INTEGER): number {
  if (typeof value === 'number' && Number.isInteger(value) && least <= value && value <= most) return value;
  const shown = typeof value === 'number' ? value : kindOf(value);
  throw new UsageError(`${name} must be a whole number from ${least} to ${most}, not ${shown}`);
}

export const checkScope = (value: unknown): string => checkName('scope', value, 512);
export const checkIntent = (value: unknown): string => checkName('intent', value, 256);
export const checkHolder = (value: unknown): string => checkName('holder', value, 256);

export function checkName(name: string, value: unknown, bytesMax: number): string {
  const checked = text(name, value);
  const { length } = new TextEncoder().encode(checked);
  if (length === 0 || length > bytesMax) throw new UsageError(`${name} has ${length} bytes; give it 1 to ${bytesMax}`);
  const at = checked.search(/\p{Cc}/u);
  if (at >= 0) throw new UsageError(`${name} ${JSON.stringify(checked)} has a control character at ${at}; remove it`);
  return checked;
}

/** Refuses unknown options, because a misspelt option would silently switch a protection off. */
export function checkOptions(call: string, options: unknown, known: readonly string[]): void {
  if (typeof options !== 'object' || options === null) {
    throw new UsageError(`the options of ${call} must be an object, not ${kindOf(options)}`);
  }
  const unknown = Object.keys(options).find((name) => !known.includes(name));
  if (unknown !== undefined) {
    throw new UsageError(`${call} has no option ${JSON.stringify(unknown)}; it takes ${known.join(', ')}`);
  }
}

export function checkSignal(signal: AbortSignal | undefined): void {
  if (signal && typeof signal.throwIfAborted !== 'function') {
    throw new UsageError("signal must be an AbortSignal, such as a controller's `signal`");
  }
}

export function isGenerator(work: unknown): boolean {
  return Object.prototype.toString.call(work).includes('Generator');
}

export function kindOf(value: unknown): string {
  return value === null ? 'null' : typeof value;
}

/** Like the operator `in`, but accepts any value. */
export function hasProperty(value: unknown, key: PropertyKey): boolean {
  return key in (Object(value) as object);
}
