// The headers of a request to a gateway, and its refusals.

import { Buffer } from 'node:buffer';
import { type EpochError, fromGateway } from '../errors.js';
import type { Lease } from '../lease.js';
import { credentials, membersOf } from './call.js';

/** Far more than a receipt or a refusal takes. */
const ANSWER_BYTES_MAX = 64 * 1024;

/**
 * Marks the options of a request whose grant is chosen. The `fetch` that sends it may be another
 * `Gateway`'s, such as a replaced global one, and must not put the context's grant in its place.
 */
export const HAS_GRANT = Symbol.for('epochd.hasGrant');

export function parseUrl(url: string, base?: URL): URL | undefined {
  const parsed = URL.canParse(url, base?.href) ? new URL(url, base) : undefined;
  return parsed && /^https?:$/.test(parsed.protocol) ? parsed : undefined;
}

export function headersFor(lease: Lease | undefined, method: string, url: URL): Record<string, string> {
  const values = credentials(lease, method, url.origin + url.pathname);
  // Even a `fetch` that ignores the option `redirect` then takes the certificate nowhere else.
  values.push(['redirect', 'manual']);
  return Object.fromEntries(values.map(([name, value]) => [`epoch-${name}`, String(value)]));
}

/** The error for an answer with `Epoch-Reason`. After a 5xx, the body is the upstream's. */
export async function refusalOf(origin: string, response: Response): Promise<EpochError | undefined> {
  const { status, headers } = response;
  const reason = headers.get('epoch-reason');
  if (reason === null) return undefined;
  const call = headers.get('epoch-call') ?? undefined;
  // A body that breaks off must not turn a doubt into an error that callers retry.
  const body = await startOfBody(response).catch(() => '');
  let problem = jsonObject(body);
  if (problem.reason !== reason) {
    const advice = call ? `; find out whether call ${call} took effect, and run \`epoch-gateway resolve\`` : '';
    problem = { detail: `${origin} answered ${status}${advice}` };
  }
  const detail = { status, body, call, intent_recorded: problem.intent_recorded };
  return fromGateway(origin, reason, String(problem.detail), detail);
}

export async function startOfBody(response: Response): Promise<string> {
  let start = Buffer.alloc(0);
  for await (const chunk of (response.body ?? []) as AsyncIterable<Uint8Array>) {
    start = Buffer.concat([start, chunk]);
    if (start.length >= ANSWER_BYTES_MAX) break;
  }
  return start.toString('utf8', 0, ANSWER_BYTES_MAX);
}

export function jsonObject(body: string): Record<string, unknown> {
  try {
    return membersOf(JSON.parse(body));
  } catch {
    return {};
  }
}
