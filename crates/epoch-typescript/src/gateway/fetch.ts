// Sends one request to a gateway, and follows its redirects.
//
// `fetch` copies unknown headers into a redirect, even to another origin. So this module follows redirects
// itself, by the rules of the Fetch standard. Each hop gets fresh credentials, or none if it leaves the
// gateway.

import type { Lease } from '../lease.js';
import { type Hop, sendHop } from './hop.js';
import { parseUrl, startOfBody } from './wire.js';

const REDIRECTS_MAX = 20;
const REDIRECT_STATUSES = [301, 302, 303, 307, 308];
const BODY_HEADER = /^content-(encoding|language|length|location|type)$/;
const ORIGIN_HEADER = /^(authorization|cookie|host|proxy-authorization|epoch-.*)$/;

export async function fetchUnder(
  lease: Lease,
  send: typeof fetch,
  input: string | URL | Request,
  init: RequestInit | undefined,
): Promise<Response> {
  const request = new Request(input, init);
  // Use the caller's own signal. `request.signal` stops following it once `request` is garbage-collected.
  const signal = init?.signal === undefined && input instanceof Request ? input.signal : init?.signal;
  let url = new URL(request.url);
  const { origin } = url;
  const headers = Object.fromEntries(request.headers);
  let hop: Hop = { ...init, method: request.method, headers, body: await bodyOf(request, signal), signal };
  for (let count = 0; count <= REDIRECTS_MAX; count++) {
    // Once a redirect leaves the gateway, let `send` follow all further redirects without credentials. Otherwise
    // another site could redirect back to the gateway, and its request would carry the grant.
    if (url.origin !== origin) return redirected(await send(url.href, without(ORIGIN_HEADER, hop)));
    const response = withLocation(await sendHop(lease, send, url, hop));
    const { status } = response;
    const location = response.headers.get('location');
    if (location === null || !REDIRECT_STATUSES.includes(status) || request.redirect === 'manual') {
      return count === 0 ? response : redirected(response);
    }
    await startOfBody(response);
    const next = parseUrl(location, url);
    if (request.redirect === 'error') throw new TypeError(`${origin} redirects, and the request forbids that`);
    if (!next) throw new TypeError(`${origin} redirects to something that is not an HTTP URL`);
    url = next;
    if (status === 303 ? hop.method !== 'HEAD' : status < 303 && hop.method === 'POST') {
      hop = { ...without(BODY_HEADER, hop), method: 'GET', body: undefined };
    }
  }
  throw new TypeError(`${origin} redirects more than ${REDIRECTS_MAX} times`);
}

/** Buffers the whole body, so that it can be sent again. The gateway waits for the whole body anyway. */
async function bodyOf(request: Request, signal: AbortSignal | null | undefined): Promise<Blob | undefined> {
  if (!request.body) return undefined;
  const body = signal ? request.body.pipeThrough(new TransformStream(), { signal }) : request.body;
  return new Response(body).blob();
}

function without(names: RegExp, hop: Hop): Hop {
  return { ...hop, headers: Object.fromEntries(Object.entries(hop.headers).filter(([name]) => !names.test(name))) };
}

/** Restores the `Location` header, which the gateway renames for a request with `Epoch-Redirect: manual`. */
function withLocation(response: Response): Response {
  const location = response.headers.get('epoch-location');
  if (location === null) return response;
  const headers = new Headers(response.headers);
  headers.delete('epoch-location');
  headers.set('location', location);
  const { body, status, statusText, url } = response;
  return Object.defineProperty(new Response(body, { status, statusText, headers }), 'url', { value: url });
}

function redirected(response: Response): Response {
  return Object.defineProperty(response, 'redirected', { value: true });
}
