// The nodes of one cluster. The pool picks the node to call, and checks that an address leads to that cluster.

import { after, nowMs } from '../clock.js';
import { Unavailable } from '../errors.js';
import type { Fetch } from '../options.js';
import { isToken, reread } from './files.js';
import { type Http, type HttpResponse, IDLE_MS, overFetch, readJson, Sockets } from './http.js';
import { mayCarryToken, parseOrigin, type Route } from './route.js';

export const CLUSTER_HEADER = 'epochd-cluster';
/** The time-out for probing the leader's advertised address, and the pause before that address is probed again. */
const HINT_TIMEOUT_MS = 1000;
const HINT_RETRY_MS = 5000;

export interface Call {
  method: 'GET' | 'POST' | 'PUT' | 'DELETE';
  path: string;
  body?: object;
  /** Counts the tries that were sent and not refused. Each of them may have taken effect. */
  doubts?: { count: number };
  /** Is called for each answer that comes from a proxy, and not from a node. */
  onProxyAnswer?: (status: number) => void;
}

export class Pool {
  /** The node to call first: the leader, if it is known and reachable. */
  preferred: string;
  /** How many calls are under way. */
  calls = 0;
  /** How long the last answer took. */
  latencyMs = 0;
  readonly #http: Http;
  /** When each address last answered as a member of the cluster in `route.home`. */
  readonly #answeredMs = new Map<string, number>();
  #probed = { origin: '', atMs: 0 };

  /** With `isBackground`, the pool's sockets and timers do not keep the process running. */
  constructor(
    readonly route: Route,
    readonly fetch?: Fetch,
    readonly isBackground = false,
  ) {
    this.#http = fetch ? overFetch(fetch) : new Sockets(route, isBackground);
    this.preferred = this.next('');
  }

  next(origin: string): string {
    const { origins } = this.route;
    return origins[(origins.indexOf(origin) + 1) % origins.length] ?? origin;
  }

  /**
   * Sends one request. An address that has not answered recently is first checked with `/livez`, so that the
   * token is not sent to another cluster.
   */
  async send(origin: string, { method, path, body, doubts }: Call, signal: AbortSignal): Promise<HttpResponse> {
    if (!this.#isKnown(origin)) await this.#greet(origin, signal);
    const { home, token } = this.route;
    const headers: Record<string, string> = {};
    if (home) headers[CLUSTER_HEADER] = home;
    if (token) headers.authorization = `Bearer ${reread(token, isToken)}`;
    if (body) headers['content-type'] = 'application/json';
    const request = { method, headers, body: body && JSON.stringify(body), signal };
    const sentMs = nowMs();
    if (doubts) doubts.count++;
    const response = await this.#http.send(origin + path, request);
    if (doubts && response.status >= 400 && response.status < 500) doubts.count--;
    this.latencyMs = nowMs() - sentMs;
    this.#admit(origin, response);
    if (response.status === 200) this.#follow(origin, response.header('epochd-leader'));
    return response;
  }

  /** Whether any node has ever answered. Until then, an outage cannot be told from a wrong endpoint. */
  get hasAnswered(): boolean {
    return this.route.home !== undefined;
  }

  hasAnsweredSince(origin: string, ms: number): boolean {
    return (this.#answeredMs.get(origin) ?? -Infinity) > ms;
  }

  /**
   * Closes idle connections after a failure. A firewall that has dropped one connection has probably dropped
   * the idle ones too, and each of them would waste a try.
   */
  closeIdle(origin: string, sinceMs: number): void {
    this.#http.closeIdle?.(origin, sinceMs);
  }

  /**
   * Records a failed try, so that the address is checked with `/livez` before its next use. That check is skipped
   * if the try only timed out and there is no other endpoint. The address may then be a load balancer, which
   * could send the extra request to a frozen node too.
   */
  failed(origin: string, isBroken: boolean): void {
    if (isBroken || this.next(origin) !== origin) this.#answeredMs.delete(origin);
    if (this.preferred === origin) this.preferred = this.next(origin);
  }

  /** Removes session ids, tokens and certificates from an error's text, which may quote the request. */
  withoutSecrets(text: string): string {
    return text.replace(/[\da-f-]{36}\.\d+\.\d+|(?<=Bearer )\S{16,}|eyJ[\w.-]{40,}/g, '…');
  }

  close(): void {
    this.#http.close();
  }

  #isKnown(origin: string): boolean {
    return this.hasAnsweredSince(origin, nowMs() - IDLE_MS);
  }

  async #greet(origin: string, signal: AbortSignal): Promise<void> {
    const response = await this.#http.send(`${origin}/livez`, { method: 'GET', headers: {}, signal });
    await readJson(response);
    this.#admit(origin, response);
  }

  /**
   * Throws if the response comes from another cluster. Only a configured endpoint, not a leader hint, may set
   * the client's cluster, or move the client to a restored incarnation of that cluster.
   */
  #admit(origin: string, response: HttpResponse): void {
    const name = response.header(CLUSTER_HEADER);
    const { home, origins } = this.route;
    const isEndpoint = origins.includes(origin);
    // A proxy's own answer has no cluster header. Accept it, since a node behind the proxy checks the
    // request's header.
    if (name === undefined && isEndpoint) return;
    const continues = !home || (name !== undefined && name.split('/')[0] === home.split('/')[0] && name > home);
    if (name === undefined || (name !== home && !(isEndpoint && continues))) {
      throw new Unavailable(`it belongs to ${name ?? 'no cluster'}, not ${home ?? ''}`, { reason: 'WRONG_CLUSTER' });
    }
    if (name !== home) this.#answeredMs.clear();
    this.route.home = name;
    this.#answeredMs.set(origin, nowMs());
  }

  /**
   * Follows a leader hint. A new address is probed in the background before any call uses it, because it may
   * be behind a firewall or lead to another cluster.
   */
  #follow(from: string, hint: string | undefined): void {
    const origin = hint && !hint.includes('/') && parseOrigin(hint, from.startsWith('https:'));
    if (!origin || origin === this.preferred || (this.route.token && !mayCarryToken(origin))) return;
    if (this.fetch && !this.route.origins.includes(origin)) return;
    if (this.#isKnown(origin)) {
      this.preferred = origin;
    } else if (this.#probed.origin !== origin || nowMs() - this.#probed.atMs > HINT_RETRY_MS) {
      this.#probed = { origin, atMs: nowMs() };
      const probe = new AbortController();
      after(HINT_TIMEOUT_MS, () => probe.abort(), true);
      this.#greet(origin, probe.signal).then(
        () => this.#isKnown(origin) && (this.preferred = origin),
        () => undefined,
      );
    }
  }
}
