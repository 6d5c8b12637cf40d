// Performs one HTTP exchange, over the runtime's own sockets or over the user's `fetch`.

import { Buffer } from 'node:buffer';
import http from 'node:http';
import https from 'node:https';
import { nowMs } from '../clock.js';
import type { Fetch } from '../options.js';
import { lookupOption } from './resolver.js';
import type { Route } from './route.js';
import { checkAltNames, TlsFiles } from './tls.js';

/**
 * How long an idle connection is kept. This is below the 10 s after which a node closes an idle connection that
 * has not made a permitted request.
 */
export const IDLE_MS = 8000;
/** The longest response body that is read. No answer of a node is that long. */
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
  /** Passes each piece of the body to `take`, and resolves at the body's end. Call it as soon as `send` resolves. */
  read(take: (text: string) => void): Promise<void>;
}

export interface Http {
  send(url: string, request: HttpRequest): Promise<HttpResponse>;
  /** Closes the connections to `origin` that have been idle since `sinceMs`. */
  closeIdle?(origin: string, sinceMs: number): void;
  close(): void;
}

/**
 * HTTP over Node's own sockets. The global `fetch` is avoided, because it accepts no CA or client
 * certificate, and frameworks replace it with a version that caches.
 */
export class Sockets implements Http {
  readonly #agents = new Map<string, http.Agent>();
  readonly #answeredMs = new WeakMap<object, number>();
  readonly #tls: TlsFiles;

  constructor(
    private readonly route: Route,
    private readonly isBackground: boolean,
  ) {
    this.#tls = new TlsFiles(route);
  }

  send(url: string, { method, headers, body, signal }: HttpRequest): Promise<HttpResponse> {
    return new Promise((resolve, reject) => {
      signal.throwIfAborted();
      const agent = this.#agents.getOrInsertComputed(new URL(url).origin, (origin) => this.#newAgent(origin));
      const request = url.startsWith('https:')
        ? https.request(url, { method, headers, agent, ...this.#tls.current() })
        : http.request(url, { method, headers, agent });
      let fail = reject;
      const abort = () => {
        fail(new Error('no answer in time'));
        request.destroy();
      };
      signal.addEventListener('abort', abort);
      if (this.isBackground) request.on('socket', (socket) => socket.unref());
      request.on('error', (error) => fail(error));
      request.on('response', (response) => {
        if (request.socket) this.#answeredMs.set(request.socket, nowMs());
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
      if (body !== undefined) request.setHeader('content-length', Buffer.byteLength(body));
      request.end(body);
    });
  }

  closeIdle(origin: string, sinceMs: number): void {
    for (const socket of Object.values(this.#agents.get(origin)?.freeSockets ?? {}).flat()) {
      if (socket && (this.#answeredMs.get(socket) ?? 0) <= sinceMs) socket.destroy();
    }
  }

  close(): void {
    for (const agent of this.#agents.values()) agent.destroy();
  }

  #newAgent(origin: string): http.Agent {
    const options = { keepAlive: true, timeout: IDLE_MS, ...lookupOption(this.route) };
    return origin.startsWith('https:')
      ? new https.Agent({ ...options, checkServerIdentity: checkAltNames })
      : new http.Agent(options);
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

/** Reads the body. Returns undefined unless it is a JSON object. */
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
