// Sends one request to a gateway, with all its tries. A redirect leads to a new hop.

import { createHash } from 'node:crypto';
import type { Lease } from '../lease.js';
import { Call } from './call.js';
import { warnOfFailure } from './replays.js';
import { WAIT_MS } from './tries.js';
import { headersFor, membersOf, refusalOf } from './wire.js';

const READS = ['GET', 'HEAD', 'OPTIONS'];
/** The codes with which Node.js and Bun report that they got no connection. */
const UNCONNECTED = ['ConnectionRefused', 'EAI_AGAIN', 'ECONNREFUSED', 'ENOTFOUND', 'UND_ERR_CONNECT_TIMEOUT'];

export type Hop = Omit<RequestInit, 'headers' | 'body'> & {
  method: string;
  headers: Record<string, string>;
  body: Blob | undefined;
};

export async function sendHop(lease: Lease, send: typeof fetch, url: URL, hop: Hop): Promise<Response> {
  const intent = hop.headers['idempotency-key'];
  const isRead = READS.includes(hop.method);
  // After an equal call has ended, the gateway would forward an unnamed write a second time. Under a task, it
  // forwards no such write.
  const mayWait = intent !== undefined || lease.task !== undefined || isRead;
  const call = new Call(lease, mayWait ? WAIT_MS : 0, await digestOf(url, hop), intent);
  for (;;) {
    hop.signal?.throwIfAborted();
    // A read with a certificate is fenced, but a grant that has ended may still read.
    const signed = call.mayWrite || !isRead ? headersFor(call, hop.method, url) : {};
    const headers = { ...hop.headers, ...signed };
    const response = await send(url.href, { ...hop, headers, redirect: 'manual' }).catch((error: unknown) => {
      if (isUnconnected(error)) throw error;
      call.recordNoAnswer();
      if (intent !== undefined) lease.recordWrite(intent, false);
      throw error;
    });
    const refusal = await refusalOf(url.origin, response);
    if (refusal) {
      await call.overcome(refusal);
      continue;
    }
    if (intent !== undefined && !isRead) lease.recordWrite(intent, response.headers.has('idempotent-replayed'));
    record(call, `a ${hop.method} to ${url.origin}`, url, response);
    return response;
  }
}

function record(call: Call, summary: string, url: URL, { status, headers }: Response): void {
  const isReplay = headers.has('idempotent-replayed');
  // A proxy may have given up on a call that the gateway completes.
  if (status >= 500 && !headers.has('epoch-revision')) call.recordNoAnswer();
  call.recordAnswer(url.origin, headers.get('epoch-step'));
  // `epoch-outcome` is no proof, as it is also set on an error that the API itself replays.
  if (isReplay && headers.has('epoch-detail')) warnOfFailure(call.lease, summary, headers.get('epoch-detail'));
}

/** Leaves out a multipart body, whose boundary changes in each repetition. */
async function digestOf(url: URL, { method, headers, body }: Hop): Promise<string> {
  const hash = createHash('sha256').update(`${method} ${url.href}\n`);
  if (body && !headers['content-type']?.startsWith('multipart/')) hash.update(await body.bytes());
  return hash.digest('hex');
}

function isUnconnected(error: unknown): boolean {
  return UNCONNECTED.includes(String(membersOf(membersOf(error).cause ?? error).code));
}
