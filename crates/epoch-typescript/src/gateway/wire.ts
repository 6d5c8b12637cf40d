// Builds the headers of a request to a gateway, and parses the gateway's refusals.

import { Buffer } from 'node:buffer';
import { type EpochError, fromGateway } from '../errors.js';
import type { Fields, Tries } from './tries.js';

/** The most bytes that are read of a receipt or a refusal. Both are far shorter. */
const ANSWER_BYTES_MAX = 64 * 1024;

export function parseUrl(url: string, base?: URL): URL | undefined {
  const parsed = URL.parse(url, base?.href);
  return parsed && /^https?:$/.test(parsed.protocol) ? parsed : undefined;
}

export function headersFor(tries: Tries, method: string, url: URL): Record<string, string> {
  // Make the gateway hide redirects, so that a `fetch` which ignores `redirect` cannot leak the certificate.
  const fields: Fields = { ...tries.fields(method, url.origin + url.pathname), redirect: 'manual' };
  return Object.fromEntries(Object.entries(fields).map(([name, value]) => [`epoch-${name}`, String(value)]));
}

/**
 * Returns the error for a response that has the header `Epoch-Reason`. If the status is 5xx, the body may come
 * from the upstream API instead of the gateway.
 */
export async function refusalOf(origin: string, response: Response): Promise<EpochError | undefined> {
  const { status, headers } = response;
  const reason = headers.get('epoch-reason');
  if (reason === null) return undefined;
  const call = headers.get('epoch-call') ?? undefined;
  // Ignore a truncated body. Its read error must not replace `CallInDoubt` with an error that callers retry.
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

/** Returns `value` if it is an object, and `{}` otherwise. */
export function membersOf(value: unknown): Record<string, unknown> {
  return typeof value === 'object' && value !== null ? (value as Record<string, unknown>) : {};
}
