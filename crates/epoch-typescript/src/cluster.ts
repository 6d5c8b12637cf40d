// The state that a client shares with its grants: connections, the holder's name and certificate renewal.

import { randomUUID } from 'node:crypto';
import { CertificateWatch } from './certificates.js';
import { nowMs, requireRealTicks } from './clock.js';
import { UsageError } from './errors.js';
import { type Caller, HolderName } from './holder-name.js';
import type { Settings } from './settings.js';
import type { Answer } from './transport/try.js';
import { call, type Limits } from './transport/call.js';
import { Gate } from './transport/gate.js';
import { type Call, Pool } from './transport/pool.js';
import type { Route } from './transport/route.js';
import { bundlePath, ChainCache, type FetchPage, readChain } from './trust-chain.js';

const CALLS_IN_FLIGHT_MAX = 128;
/** A call whose deadline has passed in the queue still gets one try of this length. */
const LAST_CHANCE_MS = 100;

export class Cluster {
  readonly id: string = randomUUID();
  readonly pool: Pool;
  /** The connections that do not keep the process running. */
  readonly background: Pool;
  readonly certificates: CertificateWatch;
  readonly holder: HolderName;
  readonly #closing = new AbortController();
  /** Aborts when the client is closed. */
  readonly closed: AbortSignal = this.#closing.signal;
  readonly #gate = new Gate(CALLS_IN_FLIGHT_MAX);
  readonly #fetchPage: FetchPage = async (after) =>
    (await this.call<Awaited<ReturnType<FetchPage>>>({ method: 'GET', path: bundlePath(after) })).body;
  readonly chain = new ChainCache(this.#fetchPage);
  #servedMs = 0;

  constructor(
    readonly settings: Settings,
    route: Route,
  ) {
    this.pool = new Pool(route, settings.fetch);
    const whoAmI = async () => (await this.call<Caller>({ method: 'GET', path: '/v1/whoami' })).body;
    this.holder = new HolderName(settings.holder, Boolean(route.token ?? route.cert), whoAmI);
    this.background = new Pool(route, settings.fetch, true);
    this.certificates = new CertificateWatch(this.background);
  }

  call<T>(request: Call, limits: Partial<Limits> = {}): Promise<Answer<T>> {
    const startMs = nowMs();
    const limitMs = Math.min(limits.deadlineMs ?? Infinity, this.settings.deadlineMs);
    const send = async () => {
      requireRealTicks();
      // Time in the gate's queue counts against the deadline, but only the time since the cluster last answered
      // another call. Once this call is sent, other answers no longer extend its deadline.
      const deadlineMs = Math.max(Math.max(startMs, this.#servedMs) + limitMs - nowMs(), LAST_CHANCE_MS);
      const answer = await call<T>(this.pool, request, { ...limits, deadlineMs });
      this.#servedMs = nowMs();
      return answer;
    };
    // A waiting acquire bypasses the gate. Otherwise waiters could fill it, and block the release that they wait for.
    return limits.waitMs ? send() : this.#gate.pass(send);
  }

  async fetchChain(): Promise<string> {
    return JSON.stringify(await readChain(this.#fetchPage));
  }

  close(): void {
    this.#closing.abort(new UsageError('the client is closed; call connect() again'));
    this.pool.close();
    this.background.close();
  }
}
