// Calls to epochd's JSON API, retried on the next node while their outcome is unknown.
import { setTimeout as sleep } from 'node:timers/promises';

/** A refusal by the cluster or the database, or a lost grant. `reason` is stable: match on it. */
export class EpochError extends Error {
  override readonly name = 'EpochError';
  constructor(readonly reason: string, message: string, options?: ErrorOptions) {
    super(`${reason}: ${message}`, options);
  }
}

/** The most that one try may take. A wait keeps its place in the queue for 10 s between tries. */
export const TRY_MS = 3_000;
/** How long a call is retried: several leader elections. */
export const RETRY_MS = 10_000;
const PAUSE_MS = 100;
const RETRIED = /^(NO_LEADER|NO_QUORUM|CLOCK_UNTRUSTED|RATE_LIMITED|OVERLOADED|INTERNAL|WRONG_CLUSTER)$/;
/** Every call names the cluster that answered first, so the nodes of another one refuse it. */
const CLUSTER = 'epochd-cluster';

interface Call {
  /** Called for each try. It must return the same ids each time. */
  body?: () => object;
  tryMs?: number;
  retryMs?: number;
  /** Ends the retries. */
  signal?: AbortSignal;
}

export class Cluster {
  readonly #urls: string[];
  readonly #headers: Headers;
  #current = 0;

  /** `endpoints` are URLs or `host:port`, separated by commas. `token` is a bearer token. */
  constructor(endpoints: string, token?: string) {
    this.#urls = endpoints.split(/[\s,]+/).filter(Boolean).map((endpoint) => {
      const url = endpoint.includes('://') ? endpoint : `http://${endpoint}`;
      if (!URL.canParse(url)) throw new TypeError(`${JSON.stringify(endpoint)} is not host:port`);
      return url.replace(/\/+$/, '');
    });
    if (this.#urls.length === 0) throw new TypeError('no endpoints: give host:port of each node');
    this.#headers = new Headers(token ? { authorization: `Bearer ${token.trim()}` } : {});
  }

  /** The answer, and `performance.now()` of when the try that succeeded was sent. */
  async call<T>(method: string, path: string, call: Call = {}): Promise<T & { sentAt: number }> {
    const deadline = performance.now() + (call.retryMs ?? RETRY_MS);
    for (;;) {
      call.signal?.throwIfAborted();
      const [index, sentAt] = [this.#current, performance.now()];
      try {
        const response = await fetch(`${this.#urls[index]}${path}`, {
          method,
          headers: this.#headers,
          body: JSON.stringify(call.body?.()),
          signal: AbortSignal.timeout(Math.ceil(call.tryMs ?? TRY_MS)),
        });
        const cluster = response.headers.get(CLUSTER);
        if (cluster && !this.#headers.has(CLUSTER)) this.#headers.set(CLUSTER, cluster);
        const answer = (await response.json()) as T & { reason?: string; detail: string };
        if (response.ok) return { ...answer, sentAt };
        if (answer.reason) throw new EpochError(answer.reason, answer.detail);
        throw new Error(`HTTP status ${response.status}`);
      } catch (cause) {
        if (cause instanceof EpochError && !RETRIED.test(cause.reason)) throw cause;
        this.#current = (index + 1) % this.#urls.length;
        if (performance.now() >= deadline) {
          const message = `no answer from ${this.#urls.join(', ')}; check that the cluster runs`;
          throw new EpochError('UNAVAILABLE', message, { cause });
        }
      }
      await sleep(PAUSE_MS);
    }
  }
}
