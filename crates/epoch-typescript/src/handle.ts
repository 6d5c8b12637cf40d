// The handle of a detached grant. All libraries and epochctl share its form; `tests/golden/handles.json` has examples.
//
// A handle contains the session's secret id, so no error shows any part of it.

import { Buffer } from 'node:buffer';
import { UsageError } from './errors.js';
import { checkName, checkScope, kindOf, SIGNATURES_MAX, whole } from './values.js';

const PREFIX = 'epochd-grant:';
/** Above the length of a handle with the longest scope and the most audiences, even if JSON escapes them. */
const LENGTH_MAX = 16_384;
const AUDIENCES_MAX = 16;
const AUDIENCE_BYTES_MAX = 256;
const FIELDS = ['session_id', 'scope', 'epoch', 'audience', 'signatures'];
/** The id becomes part of a URL's path, so nothing else may pass. */
const SESSION_ID = /^[\da-f]{8}(-[\da-f]{4}){3}-[\da-f]{12}\.(0|[1-9]\d{0,19})\.(0|[1-9]\d{0,9})$/;
/** A string of a JSON text, with the colon that follows it if it is a field's name. */
const JSON_STRING = /"(?:[^"\\]|\\.)*"\s*(:?)/g;

export interface Handle {
  sessionId: string;
  scope: string;
  epoch: number;
  audience: string[];
  signatures: number;
}

export function formatHandle({ sessionId, scope, epoch, audience, signatures }: Handle): string {
  const fields = {
    session_id: sessionId,
    scope,
    epoch,
    audience: audience.length > 0 ? audience : undefined,
    signatures: signatures > 1 ? signatures : undefined,
  };
  return PREFIX + Buffer.from(JSON.stringify(fields)).toString('base64url');
}

export function parseHandle(value: unknown): Handle {
  if (typeof value !== 'string') throw invalid(`it is of the type ${kindOf(value)}`);
  // `trim` also removes a byte-order mark.
  const word = value.trim();
  if (!word.startsWith(PREFIX)) throw invalid(`it does not begin with ${PREFIX}`);
  if (word.length > LENGTH_MAX) throw invalid(`it has more than ${LENGTH_MAX} characters`);
  let handle: Handle | undefined;
  try {
    handle = decode(word.slice(PREFIX.length));
  } catch {
    // Drop the error, because its message can quote the handle.
  }
  if (!handle) throw invalid('it is damaged or cut off, or comes from a newer version');
  return handle;
}

function decode(encoded: string): Handle | undefined {
  const bytes = Buffer.from(encoded, 'base64url');
  const json = bytes.toString();
  // Node.js skips invalid base64 and replaces invalid UTF-8. Either one changes the text in a round trip.
  if (Buffer.from(json).toString('base64url') !== encoded) return undefined;
  const fields = JSON.parse(json) as Record<string, unknown>;
  const names = Object.keys(fields);
  // `JSON.parse` accepts a field twice, and a whole number that is written with a fraction or an exponent.
  const nameCount = [...json.matchAll(JSON_STRING)].filter(([, colon]) => colon).length;
  if (nameCount !== names.length || /\d[.eE]/.test(json.replace(JSON_STRING, ''))) return undefined;
  if (names.some((name) => !FIELDS.includes(name))) return undefined;
  const { session_id: sessionId, scope, epoch, audience = [], signatures = 1 } = fields;
  if (typeof sessionId !== 'string' || !SESSION_ID.test(sessionId)) return undefined;
  if (!Array.isArray(audience) || audience.length > AUDIENCES_MAX) return undefined;
  return {
    sessionId,
    scope: checkScope(scope),
    epoch: whole('epoch', epoch, 1),
    audience: audience.map((each) => checkName('audience', each, AUDIENCE_BYTES_MAX)),
    signatures: Math.max(whole('signatures', signatures, 0, SIGNATURES_MAX), 1),
  };
}

function invalid(cause: string): UsageError {
  return new UsageError(`this is not a grant's handle: ${cause}; pass the result of \`await g.detach()\` unchanged`);
}
