// One HTTP exchange, over the runtime's own sockets or over the user's `fetch`.

import http from 'node:http';
import https from 'node:https';
import { createSecureContext } from 'node:tls';
import { nowMs } from '../clock.js';
import type { Fetch } from '../options.js';
import { isPem, reread } from './files.js';
import type { Route } from './route.js';

/** Nodes close an idle connection after 10 s if it has shown no permission. */
export const IDLE_MS = 8000;
const TLS_REREAD_MS = 250;
/** More than any answer of a node has. */
export const BODY_LENGTH_MAX = 4 << 20;

export interface HttpRequest {
  method: string;
  headers: Record<string, string>;
  body?: string;
  signal: AbortSignal;
}

export interface HttpResponse {
  status: number;
  header(name: string): string | undefined;
  /** Call it at once. It passes the body's pieces on, and returns at the body's end. */
  read(take: (text: string) => void): Promise<void>;
}

export interface Http {
  send(url: string, request: HttpRequest): Promise<HttpResponse>;
  close(): void;
}

/** The global `fetch` takes no CA or client certificate, and frameworks replace it by one that caches. */
export class Sockets implements Http {
  readonly #plain = new http.Agent({ keepAlive: true, timeout: IDLE_MS });
  readonly #secure = new https.Agent({ keepAlive: true, timeout: IDLE_MS });
  #tls: { ca?: string; cert?: string; key?: string };
  #tlsReadMs = -Infinity;

  constructor(
    private readonly route: Route,
    private readonly isBackground: boolean,
  ) {
    this.#tls = { ca: route.ca?.text, cert: route.cert?.text, key: route.key?.text };
  }

  send(url: string, { method, headers, body, signal }: HttpRequest): Promise<HttpResponse> {
    return new Promise((resolve, reject) => {
      signal.throwIfAborted();
      const request = url.startsWith('https:')
        ? https.request(url, { method, headers, agent: this.#secure, ...this.#currentTls() })
        : http.request(url, { method, headers, agent: this.#plain });
      let fail = reject;
      const abort = () => {
        fail(new Error('no answer in time'));
        request.destroy();
      };
      signal.addEventListener('abort', abort);
      if (this.isBackground) request.on('socket', (socket) => socket.unref());
      request.on('error', (error) => fail(error));
      request.on('response', (response) => {
        const ended = new Promise<void>((end, broken) => {
          fail = broken;
          response.on('error', broken).on('end', () => {
            // The socket may serve another request from here on.
            signal.removeEventListener('abort', abort);
            end();
          });
        });
        ended.catch(() => undefined);
        resolve({
          status: response.statusCode ?? 0,
          header: (name) => response.headers[name]?.toString(),
          read(take) {
            response.setEncoding('utf8').on('data', (text: string) => {
              try {
                take(text);
              } catch (error) {
                fail(error);
                request.destroy();
              }
            });
            return ended;
          },
        });
      });
      // Node.js would send the body of a DELETE without its length.
      if (body !== undefined) request.setHeader('content-length', new TextEncoder().encode(body).length);
      request.end(body);
    });
  }

  close(): void {
    this.#plain.destroy();
    this.#secure.destroy();
  }

  /** The agent keeps connections apart by these values, so renewed files get new ones. */
  #currentTls() {
    if (nowMs() - this.#tlsReadMs < TLS_REREAD_MS) return this.#tls;
    this.#tlsReadMs = nowMs();
    const [ca, cert, key] = [this.route.ca, this.route.cert, this.route.key].map((file) => file && reread(file, isPem));
    try {
      if (cert !== this.#tls.cert || key !== this.#tls.key) createSecureContext({ cert, key });
      this.#tls = { ca, cert, key };
    } catch {
      // Only one of the certificate and its key has been replaced so far.
    }
    return this.#tls;
  }
}

export function overFetch(fetch: Fetch): Http {
  return {
    async send(url, request) {
      const init = { ...request, redirect: 'manual', cache: 'no-store' } as const;
      const response = await fetch(url, init);
      return {
        status: response.status,
        header: (name) => response.headers.get(name) ?? undefined,
        async read(take) {
          const decoder = new TextDecoder();
          for await (const piece of (response.body ?? []) as AsyncIterable<Uint8Array>) {
            take(decoder.decode(piece, { stream: true }));
          }
        },
      };
    },
    close: () => undefined,
  };
}

/** The body, if it is a JSON object. */
export async function readJson(response: HttpResponse): Promise<Record<string, unknown> | undefined> {
  let text = '';
  await response.read((piece) => {
    text += piece;
    if (text.length > BODY_LENGTH_MAX) throw new Error('the answer is too long for a node');
  });
  try {
    return text.startsWith('{') ? (JSON.parse(text) as Record<string, unknown>) : undefined;
  } catch {
    return undefined;
  }
}
