// Gives an `Idempotency-Key` to each POST within a task, so that the task's retry does not repeat the request.
//
// PUT, PATCH and DELETE get no key. They usually set a state, and a replay would not set that state again.

import { createHash } from 'node:crypto';
import { EpochError } from '../errors.js';
import type { Lease } from '../lease.js';
import { guessesOf, type Outcome, ownsReplay, recordOutcome } from './guesses.js';
import { startOfBody } from './wire.js';

const READS = ['GET', 'HEAD', 'OPTIONS'];
/** These redirects can point to the result of a write. Other redirects ask the client to send the request again. */
const SEE_RESULT = [302, 303];
/** The digest's length in an id. The gateway recognises a guessed id by its form, so the length must not change. */
const DIGEST_DIGITS = 16;

export type Hop = Omit<RequestInit, 'headers'> & { method: string; headers: Record<string, string> };

export async function sendWithIntent(
  lease: Lease | undefined,
  url: URL,
  hop: Hop,
  send: (hop: Hop) => Promise<Response>,
): Promise<Response> {
  if (!lease?.attempt || READS.includes(hop.method)) return send(hop);
  const guesses = guessesOf(lease, 'post');
  const needsKey = hop.method === 'POST' && !('idempotency-key' in hop.headers);
  const sending = guesses.begin(url.origin, needsKey ? await digestOf(lease.scope, url, hop) : undefined);
  const headers = needsKey ? { ...hop.headers, 'idempotency-key': sending.intent } : hop.headers;
  const response = await send({ ...hop, headers }).catch((error: unknown) => {
    const outcome = error instanceof EpochError ? 'no_effect' : 'unanswered';
    guesses.end(sending, outcome);
    recordOutcome(lease, headers['idempotency-key'], outcome);
    throw error;
  });
  const outcome = outcomeOf(response);
  guesses.end(sending, outcome);
  recordOutcome(lease, headers['idempotency-key'], outcome);
  if (outcome !== 'replayed' || ownsReplay(sending, { isError: !response.ok })) return response;
  await startOfBody(response);
  return sendWithIntent(lease, url, hop, send);
}

/** Hashes a request. Gateways' ledgers store the digest in intent ids, so the algorithm must not change. */
async function digestOf(scope: string, url: URL, { body }: Hop): Promise<string> {
  const hash = createHash('sha256').update(`${scope}\n${url.pathname}\n${url.search.slice(1)}\n`);
  hash.update(new Uint8Array(await new Response(body).arrayBuffer()));
  return hash.digest('hex').slice(0, DIGEST_DIGITS);
}

function outcomeOf({ status, headers }: Response): Outcome {
  if (headers.has('idempotent-replayed')) return 'replayed';
  if (headers.get('epoch-outcome') === 'failed') return 'failed';
  if (status < 300) return 'written';
  // A proxy may have given up on a call that the gateway completes.
  if (status >= 500 && !headers.has('epoch-revision')) return 'unanswered';
  return SEE_RESULT.includes(status) ? 'error' : 'rejected';
}
