// The `Idempotency-Key` of a POST under a task, so that the task's retry does not repeat it.
//
// PUT, PATCH and DELETE get none. They usually set a state, which a replay would not set again.

import { createHash } from 'node:crypto';
import { EpochError } from '../errors.js';
import type { Lease } from '../lease.js';
import { type Sending, intentsOf, type Outcome, ownsReplay } from './intents.js';
import { startOfBody } from './wire.js';

const READS = ['GET', 'HEAD', 'OPTIONS'];
/** These redirects point to a write's result, or to a login. The others ask for the request again. */
const SEE_RESULT = [302, 303];
/** The key reaches the upstream, so it is kept within 64 characters. */
const DIGEST_DIGITS = 16;

export type Hop = Omit<RequestInit, 'headers'> & { method: string; headers: Record<string, string> };

export async function sendWithIntent(
  lease: Lease | undefined,
  url: URL,
  hop: Hop,
  send: (hop: Hop) => Promise<Response>,
): Promise<Response> {
  if (!lease?.attempt || READS.includes(hop.method)) return send(hop);
  const unanswered = intentsOf(lease, 'post');
  const needsKey = hop.method === 'POST' && !('idempotency-key' in hop.headers);
  const sending = unanswered.begin(url.origin, needsKey ? await digestOf(lease.scope, url, hop) : undefined);
  const headers = needsKey ? { ...hop.headers, 'idempotency-key': sending.intent.id } : hop.headers;
  const response = await send({ ...hop, headers }).catch((error: unknown) => {
    unanswered.end(sending, error instanceof EpochError ? 'refused' : 'unanswered');
    throw error;
  });
  const outcome = outcomeOf(response, sending);
  unanswered.end(sending, outcome);
  if (outcome !== 'replayed' || ownsReplay(sending, response.ok ? 'success' : 'failure')) return response;
  await startOfBody(response);
  return sendWithIntent(lease, url, hop, send);
}

/** Ledgers store it, so it never changes. It covers the scope, by which an upstream's keys are not kept apart. */
async function digestOf(scope: string, url: URL, { body }: Hop): Promise<string> {
  const hash = createHash('sha256').update(`${scope}\n${url.pathname}\n${url.search.slice(1)}\n`);
  hash.update(new Uint8Array(await new Response(body).arrayBuffer()));
  return hash.digest('hex').slice(0, DIGEST_DIGITS);
}

function outcomeOf({ status, headers }: Response, { isRetry, intent }: Sending): Outcome {
  if (headers.has('idempotent-replayed')) return 'replayed';
  if (status < 300) return 'written';
  if (SEE_RESULT.includes(status)) return 'failed';
  // A proxy may have given up on a call that the gateway completes.
  if (status >= 500 && !headers.has('epoch-revision')) return 'unanswered';
  // A proxy's error says nothing about an earlier request with this key.
  return isRetry || intent.borrowedFrom ? 'refused' : 'invalid';
}
