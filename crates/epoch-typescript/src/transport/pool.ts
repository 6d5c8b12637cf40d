// The nodes of one cluster: which to call, and whether an address leads to that cluster at all.

import { after, nowMs } from '../clock.js';
import { Unavailable } from '../errors.js';
import type { Fetch } from '../options.js';
import { isToken, reread } from './files.js';
import { type Http, type HttpResponse, IDLE_MS, overFetch, readJson, Sockets } from './http.js';
import { mayCarryToken, parseOrigin, type Route } from './route.js';
import { reserveStream } from './streams.js';

const CLUSTER_HEADER = 'epochd-cluster';
const LOSSES_PATH = /^[^?]*\/losses$/;
/** How long the leader's advertised address may take to answer, and when it is tried again. */
const HINT_TIMEOUT_MS = 1000;
const HINT_RETRY_MS = 5000;

export interface Call {
  method: 'GET' | 'POST' | 'PUT' | 'DELETE';
  path: string;
  body?: object;
  /** The caller has another way, so the call is not repeated if a proxy refuses it. */
  isOptional?: boolean;
  /** Counts the attempts that were sent and not refused. Each may have taken effect. */
  doubts?: { count: number };
}

export class Pool {
  /** The node to call first: the leader, if it is known and reachable. */
  preferred: string;
  /** How many calls are under way. */
  calls = 0;
  /** How long the last answer took. */
  latencyMs = 0;
  readonly #http: Http;
  /** When each address last answered for the home cluster. */
  readonly #answeredMs = new Map<string, number>();
  #probed = { origin: '', atMs: 0 };

  /** Nothing of a pool in the background keeps the process running. */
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

  /** A node gets a call, and with it the token, only after it has named its cluster. */
  async send(origin: string, { method, path, body, doubts }: Call, signal: AbortSignal): Promise<HttpResponse> {
    if (LOSSES_PATH.test(path)) reserveStream(signal);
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

  hasAnsweredSince(origin: string, ms: number): boolean {
    return (this.#answeredMs.get(origin) ?? -Infinity) > ms;
  }

  /** A firewall that has forgotten one connection has forgotten the idle ones too. Each would cost an attempt. */
  closeIdle(origin: string, sinceMs: number): void {
    this.#http.closeIdle?.(origin, sinceMs);
  }

  /** A sole endpoint may be a load balancer, where a new greeting is one more chance to pick a frozen node. */
  failed(origin: string, isBroken: boolean): void {
    if (isBroken || this.next(origin) !== origin) this.#answeredMs.delete(origin);
    if (this.preferred === origin) this.preferred = this.next(origin);
  }

  /** Errors of a `fetch`, a proxy or a node may quote the request. */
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

  /** Only an endpoint can choose the cluster, or move the client on to a restore of it. */
  #admit(origin: string, response: HttpResponse): void {
    const name = response.header(CLUSTER_HEADER);
    const { home, origins } = this.route;
    const isEndpoint = origins.includes(origin);
    // A proxy may answer by itself. A node behind it checks the call's header.
    if (name === undefined && isEndpoint) return;
    const continues = !home || (name !== undefined && name.split('/')[0] === home.split('/')[0] && name > home);
    if (name === undefined || (name !== home && !(isEndpoint && continues))) {
      throw new Unavailable(`it belongs to ${name ?? 'no cluster'}, not ${home ?? ''}`, { reason: 'WRONG_CLUSTER' });
    }
    if (name !== home) this.#answeredMs.clear();
    this.route.home = name;
    this.#answeredMs.set(origin, nowMs());
  }

  /** No call waits for the leader's address: it may be behind a firewall, or lead to another cluster. */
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
