// An operator's statement: a temporary exception, signed with the root key.

import { Buffer } from 'node:buffer';
import * as fields from './fields.js';
import { Invalid, quoted } from './invalid.js';
import { type JsonObject, parseObject } from './json.js';
import { bytesOf, checkSignature, parseSigned, STATEMENT } from './jws.js';
import type { Pin } from './pins.js';

/** How far in the future a statement may be dated. */
const SKEW_MS = 30_000;
const MAX_FUTURE_S_MAX = 366 * 86_400;

export interface Statement extends fields.Validity {
  text: string;
  /** How far ahead an epoch's time may be, in seconds. It is undefined in a statement about the cluster's clock. */
  maxFutureS: number | undefined;
}

/** Reads a statement and verifies its signature. It ignores the dates. */
export function readStatement(text: string, { root, cluster }: Pin): Statement {
  const { parts, payload } = parseSigned(STATEMENT, text);
  for (const part of parts) {
    if (part.kid !== root.id) {
      const cause = `the statement is signed by the key ${part.kid}`;
      throw new Invalid('NotRootSigned', `${cause}; only the root key ${root.id} may sign it, alone`);
    }
    checkSignature(part, root);
  }
  const map = parseObject(bytesOf(payload), 'Malformed', 'the statement is');
  fields.onlyMembers(map, 'the statement', ['iss', 'iat', 'exp', 'jti', 'statement']);
  const statement = { text, ...fields.validity(map), maxFutureS: readContent(fields.object(map, 'statement')) };
  const found = fields.cluster(map);
  checkBounds(statement);
  if (found === cluster) return statement;
  const cause = `the statement is for cluster ${found}, expected ${cluster}`;
  throw new Invalid('OtherCluster', `${cause}; check which one it is for`);
}

export function checkDates(statement: Statement, nowMs: number): void {
  const { iat, exp } = statement;
  if (!holdsAt(statement, nowMs)) {
    throw new Invalid('Expired', `the statement expired at ${exp} s, now is ${nowMs} ms; make another one`);
  }
  if (iat * 1000 > nowMs + SKEW_MS) {
    const cause = `the statement is issued at ${iat} s, after now (${nowMs} ms)`;
    throw new Invalid('IssuedInFuture', `${cause}; check the clocks`);
  }
}

/** No skew is allowed: an exception ends when the operator said it would. */
export function holdsAt({ exp }: Statement, nowMs: number): boolean {
  return exp * 1000 > nowMs;
}

/** The later statement wins. Within one second the higher `jti` wins, so that all guards choose the same one. */
export function isLater(one: Statement, other: Statement): boolean {
  return (one.iat - other.iat || Buffer.from(one.jti).compare(Buffer.from(other.jti))) > 0;
}

function readContent(content: JsonObject): number | undefined {
  const kind = fields.text(content, 'statement.kind');
  if (kind !== 'clock' && kind !== 'max_future') {
    throw new Invalid('Kind', `the statement is of the unknown kind ${quoted(kind)}; use a version that knows it`);
  }
  fields.onlyMembers(content, 'the statement', kind === 'clock' ? ['kind'] : ['kind', 'seconds']);
  return kind === 'clock' ? undefined : fields.number(content, 'statement.seconds');
}

function checkBounds({ iat, exp, jti, maxFutureS }: Statement): void {
  if (exp <= iat || jti === '' || Buffer.byteLength(jti) > fields.JTI_BYTES_MAX) {
    const rule = `iat and exp must be below 2^53 and in this order, jti of 1 to ${fields.JTI_BYTES_MAX} bytes`;
    throw new Invalid('Validity', `${rule}; have the operator sign a new statement`);
  }
  if (maxFutureS !== undefined && (maxFutureS < 1 || maxFutureS > MAX_FUTURE_S_MAX)) {
    throw new Invalid('Seconds', `max_future is ${maxFutureS} s; it must be from 1 to ${MAX_FUTURE_S_MAX}`);
  }
}
