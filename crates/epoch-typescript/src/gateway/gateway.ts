// The client of a gateway that serves HTTP, including its barrier.

import { leaseOf } from '../blocks.js';
import { after } from '../clock.js';
import { type EpochError, UsageError } from '../errors.js';
import type { Grant } from '../grant.js';
import { type BarrierTarget, type Lease, RAISE_BARRIER } from '../lease.js';
import { checkOptions, type Duration, durationMs, text } from '../values.js';
import { fetchUnder } from './fetch.js';
import { BarrierTries, type Tries, unreachable, WAIT_MS } from './tries.js';
import { refuseOptions, unbound } from './unbound.js';
import { headersFor, jsonObject, membersOf, parseUrl, refusalOf, startOfBody } from './wire.js';

/** The codes with which Node refuses a server's TLS certificate. */
const UNTRUSTED = /CERT|^UNABLE_TO_VERIFY/;

export interface GatewayOptions {
  /** How long a barrier is repeated while a call is in flight or the gateway cannot serve. Default: 65 s. */
  barrierWait?: Duration;
  /** Sends requests and barriers. Default: the global `fetch`. */
  fetch?: typeof fetch;
}

/** A gateway for the requests of one grant. */
export interface BoundGateway {
  /** The URL without a final slash, for an SDK's base URL. */
  readonly url: string;
  /**
   * Works like the global `fetch`. A request to the gateway carries the grant, and a refusal is thrown as one
   * of this package's errors. A path such as `/mail` is appended to `url`. Requests to other origins are
   * unchanged.
   */
  readonly fetch: (input: string | URL | Request, init?: RequestInit) => Promise<Response>;
}

/** An `epoch-gateway` that serves HTTP. It gives each grant a fenced `fetch`, and can be listed in `barriers`. */
export class Gateway implements BarrierTarget {
  /** The URL without a final slash, for an SDK's base URL. */
  readonly url: string;
  readonly #origin: string;
  readonly #barrierWaitMs: number;
  readonly #send: typeof fetch;

  /** All requests to the scheme, host and port of `url` are fenced. */
  constructor(url: string | URL, options: GatewayOptions = {}) {
    refuseOptions('Gateway', options, ['scopePrefix']);
    checkOptions('Gateway', options, ['barrierWait', 'fetch']);
    this.url = text('url', url instanceof URL ? url.href : url).trim().replace(/\/$/, '');
    const origin = parseUrl(this.url)?.origin;
    if (!origin) {
      throw new UsageError(`${JSON.stringify(url)} is no gateway's URL; write it as in http://127.0.0.1:7680`);
    }
    this.#origin = origin;
    this.#barrierWaitMs = durationMs('barrierWait', options.barrierWait ?? WAIT_MS);
    this.#send = options.fetch ?? fetch;
    if (typeof this.#send !== 'function') throw new UsageError('the option fetch must be a function, as the global is');
  }

  /** Returns a view whose requests carry `grant`, wherever they are made. After the grant ends, only reads pass. */
  bind(grant: Grant): BoundGateway {
    const lease = leaseOf(grant);
    const send = this.#send;
    return {
      url: this.url,
      fetch: async (input, init) => {
        const target = typeof input === 'string' && /^\/(?!\/)/.test(input) ? this.url + input : input;
        const url = parseUrl(typeof target === 'object' && 'url' in target ? target.url : String(target));
        return url?.origin === this.#origin ? fetchUnder(lease, send, target, init) : send(target, init);
      },
    };
  }

  /** @internal */
  get fetch(): never {
    throw unbound("behind a shared queue, gateway.fetch would send another job's grant");
  }

  [RAISE_BARRIER](lease: Lease): Promise<void> {
    const tries = new BarrierTries(lease, this.#barrierWaitMs);
    return tries.repeat((timeoutMs) => this.#sendBarrier(tries, timeoutMs));
  }

  async #sendBarrier(tries: Tries, timeoutMs: number): Promise<EpochError | undefined> {
    const send = this.#send;
    const url = new URL(this.url);
    // Append to the URL's path, because a proxy may serve a different gateway at its root.
    url.pathname = url.pathname.replace(/\/*$/, '/.epoch/barrier');
    const headers = headersFor(tries, 'POST', url);
    let response, receipt;
    const timeout = new AbortController();
    const cancelTimer = after(timeoutMs, () => timeout.abort(new Error('no answer in time')));
    try {
      response = await send(url.href, { method: 'POST', headers, redirect: 'manual', signal: timeout.signal });
      const refusal = await refusalOf(this.#origin, response);
      if (refusal) return refusal;
      receipt = jsonObject(await startOfBody(response));
    } catch (error) {
      const cause = membersOf(error).cause ?? error;
      if (membersOf(cause).message === 'bad port') {
        throw new UsageError(`${url.href}: fetch never connects to that port; give the gateway another`, {}, { cause });
      }
      if (!UNTRUSTED.test(String(membersOf(cause).code))) return unreachable(this.#origin, cause);
      const nextStep = 'name its CA in NODE_EXTRA_CA_CERTS, or give Gateway a `fetch` that trusts it';
      throw new UsageError(`${url.href}: ${String(cause)}; ${nextStep}`, {}, { cause });
    } finally {
      cancelTimer();
    }
    if (response.status >= 500) return unreachable(this.#origin, `HTTP ${response.status}`);
    if (response.status === 200 && receipt.scope === tries.lease.scope) return undefined;
    const nextStep =
      'give the URL of epoch-gateway, not that of its upstream. ' +
      'A resource of your own must answer with 200 and the JSON {"scope": SCOPE}';
    throw new UsageError(`${url.href} answered ${response.status} without a receipt; ${nextStep}`);
  }
}
