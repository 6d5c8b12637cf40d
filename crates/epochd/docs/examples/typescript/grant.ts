// A grant in a session of its own, kept alive in the background.
import { createHash, randomUUID } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';
import { decodeJwt } from 'jose';
import { type Cluster, EpochError, RETRY_MS, TRY_MS } from './cluster.js';

export interface Terms {
  holder: string;
  /** The lease, from 1 s to 24 h. The default is 10 s. */
  ttlMs?: number;
  /** How long to queue while another worker holds the scope. The default is not to. */
  waitMs?: number;
}

export class Grant {
  readonly #ended = new AbortController();
  /** Aborts with an `EpochError` when the grant is lost or released. Pass it to your work. */
  readonly signal = this.#ended.signal;
  epoch = 0;
  #certificate = '';
  #renewAt = 0;
  #lease?: NodeJS.Timeout;
  readonly #session: string;

  private constructor(readonly cluster: Cluster, readonly scope: string, session: string) {
    this.#session = session;
  }

  static async acquire(cluster: Cluster, scope: string, terms: Terms): Promise<Grant> {
    const { holder, ttlMs = 10_000, waitMs = 0 } = terms;
    const open = { holder, ttl: `${Math.ceil(ttlMs)}ms`, open_id: randomUUID() };
    const { session_id, sentAt } = await cluster.call<{ session_id: string }>(
      'POST', '/v1/sessions', { body: () => open });
    const grant = new Grant(cluster, scope, session_id);
    grant.#keepAlive(ttlMs, sentAt).catch((error: unknown) => { grant.#end(error); });

    const waitUntil = performance.now() + waitMs;
    const wait = () => `${Math.ceil(Math.max(0, waitUntil - performance.now()))}ms`;
    try {
      const answer = await cluster.call<{ epoch: number; certificate: string }>('POST', '/v1/acquire', {
        body: () => ({ scope, session_id, request_id: 1, wait: wait() }),
        retryMs: waitMs + RETRY_MS,
        signal: grant.signal,
      });
      grant.signal.throwIfAborted();
      grant.epoch = answer.epoch;
      grant.#keep(answer.certificate);
      return grant;
    } catch (error) {
      await grant.release(); // An earlier try may still be granted. Closing the session ends it.
      throw error;
    }
  }

  /** The certificate. It is renewed once half of its life is over, or if `renew` is set. */
  async certificate(renew = false): Promise<string> {
    if (renew || Date.now() > this.#renewAt) this.#keep(await this.#certify([]));
    return this.#certificate;
  }

  /** The certificate that answers a database's challenge. Only a current grant gets one. */
  answer(challenge: string): Promise<string> {
    return this.#certify([challenge]);
  }

  /** Closes the session. If that fails it returns false, and the scope is free after the TTL. */
  async release(): Promise<boolean> {
    this.#end(new EpochError('RELEASED', 'this grant was released; acquire the scope again'));
    const closing = this.cluster.call('DELETE', `/v1/sessions/${this.#session}`, { retryMs: TRY_MS });
    return closing.then(() => true, () => false);
  }

  async #certify(audience: string[]): Promise<string> {
    const body = () => ({ scope: this.scope, epoch: this.epoch, session_id: this.#session, audience });
    const fresh = await this.cluster.call<{ certificate: string }>('POST', '/v1/certify', { body });
    return fresh.certificate;
  }

  #keep(certificate: string): void {
    const { iat = 0, exp = 0 } = decodeJwt(certificate); // The database checks the signature.
    this.#certificate = certificate;
    this.#renewAt = Date.now() + ((exp - iat) * 1000) / 2;
  }

  #end(reason: unknown): void {
    clearTimeout(this.#lease);
    this.#ended.abort(reason);
  }

  async #keepAlive(ttlMs: number, sentAt: number): Promise<void> {
    const { signal } = this;
    const lost = (reason: string, how: string) => new EpochError(reason, `${how}; stop working`);
    while (!signal.aborted) {
      // The cluster counts from when the keepalive arrived, so this timer runs out first.
      const leftMs = sentAt + ttlMs - performance.now();
      clearTimeout(this.#lease);
      this.#lease = setTimeout(() => {
        this.#end(lost('LEASE_LOST', 'no keepalive was answered within the TTL'));
      }, Math.max(0, leftMs));
      await sleep(Math.max(0, leftMs - 0.75 * ttlMs), undefined, { signal });

      // The digest of what this session should hold. It reveals a revoke or a transfer.
      const digest = createHash('sha256').update(`${this.scope}\0${this.epoch}`).digest('hex');
      const body = this.epoch ? { grants: digest.slice(0, 16) } : {};
      const answer = await this.cluster.call<{ grants_differ: boolean }>(
        'POST', `/v1/sessions/${this.#session}/keepalive`,
        { body: () => body, tryMs: Math.min(ttlMs / 4, TRY_MS), retryMs: ttlMs, signal });
      if (answer.grants_differ) throw lost('EPOCH_SUPERSEDED', 'the grant was revoked or transferred');
      sentAt = answer.sentAt;
    }
  }
}
