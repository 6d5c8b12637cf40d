// The `Idempotency-Key` of a POST under a task, so that the task's retry does not repeat it.
//
// PUT, PATCH and DELETE get none. They usually set a state, which a replay would not set again.

import { createHash } from 'node:crypto';
import { EpochError } from '../errors.js';
import type { Lease } from '../lease.js';
import { intentIdsOf } from './intent-ids.js';
import { type Outcome, UnansweredIntents } from './intents.js';

const READS = ['GET', 'HEAD', 'OPTIONS'];
/** These redirects point to a write's result. The others ask for the request again. */
const SEE_RESULT = [302, 303];
/** The key reaches the upstream, so it is kept within 64 characters. */
const DIGEST_DIGITS = 16;

export type Hop = Omit<RequestInit, 'headers'> & { method: string; headers: Record<string, string> };

const unansweredOf = new WeakMap<Lease, UnansweredIntents>();

export async function sendWithIntent(
  lease: Lease | undefined,
  url: URL,
  hop: Hop,
  send: (hop: Hop) => Promise<Response>,
): Promise<Response> {
  if (!lease?.attempt || READS.includes(hop.method)) return send(hop);
  const unanswered = unansweredOf.get(lease) ?? new UnansweredIntents(intentIdsOf(lease, 'post'));
  unansweredOf.set(lease, unanswered);
  const needsKey = hop.method === 'POST' && !('idempotency-key' in hop.headers);
  const sending = unanswered.begin(url.origin, needsKey ? await digestOf(lease.scope, url, hop) : undefined);
  const headers = needsKey ? { ...hop.headers, 'idempotency-key': sending.intent.id } : hop.headers;
  try {
    const response = await send({ ...hop, headers });
    unanswered.end(sending, outcomeOf(response));
    return response;
  } catch (error) {
    unanswered.end(sending, error instanceof EpochError ? 'refused' : 'unanswered');
    throw error;
  }
}

/** Ledgers store it, so it never changes. It covers the scope, by which an upstream's keys are not kept apart. */
async function digestOf(scope: string, url: URL, { body }: Hop): Promise<string> {
  const hash = createHash('sha256').update(`${scope}\n${url.pathname}\n${url.search.slice(1)}\n`);
  hash.update(new Uint8Array(await new Response(body).arrayBuffer()));
  return hash.digest('hex').slice(0, DIGEST_DIGITS);
}

function outcomeOf({ status, headers }: Response): Outcome {
  if (headers.has('idempotent-replayed')) return 'replayed';
  if (status < 300 || SEE_RESULT.includes(status)) return 'written';
  // A proxy may have given up on a call that the gateway completes.
  if (status >= 500) return 'unanswered';
  // Only the gateway knows whether this error counts as done, so the key is used again.
  return 'refused';
}
