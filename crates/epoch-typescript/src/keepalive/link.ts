// A link groups the sessions that have the same client and the same TTL. They share their keepalive requests, and
// the streams on which nodes report lost grants.

import { after, pause } from '../clock.js';
import { EpochError, Unavailable } from '../errors.js';
import { TRY_MS, call, type Limits } from '../transport/call.js';
import { Fallback } from '../transport/fallback.js';
import { Gate } from '../transport/gate.js';
import type { Pool } from '../transport/pool.js';
import { LossStreams, SESSIONS_MAX } from './losses.js';
import type { Renewal, Reply, Schedule } from './renewal.js';

const KEEPALIVES_IN_FLIGHT_MAX = 128;
const KEEPALIVES_PER_TTL = 4;
/** After a failure, keepalives are sent more often, because a load balancer may pick a frozen node several times. */
const RETRIES_PER_TTL = 16;
const RETRY_MS_MIN = 250;
/** A batched keepalive request is overdue after this time or after one period, whichever is shorter. */
const OVERDUE_MS_MAX = 5000;

export class Link {
  readonly renewals = new Set<Renewal>();
  readonly keepalives = new Gate(KEEPALIVES_IN_FLIGHT_MAX);
  readonly losses: LossStreams;
  readonly periodMs: number;
  readonly retryMs: number;
  readonly #limits: Limits;
  readonly #singles = new Fallback();
  /** The earliest time at which a lease ends or a keepalive is due. */
  #wakeMs = Infinity;

  constructor(
    readonly pool: Pool,
    ttlMs: number,
    private readonly schedule: Schedule,
  ) {
    this.losses = new LossStreams(pool, this.keepalives);
    this.periodMs = ttlMs / KEEPALIVES_PER_TTL;
    this.retryMs = Math.min(Math.max(ttlMs / RETRIES_PER_TTL, RETRY_MS_MIN), TRY_MS);
    this.#limits = { deadlineMs: ttlMs, tryMs: Math.min(this.periodMs, TRY_MS), retryMs: this.retryMs };
  }

  wakeAt(ms: number): void {
    this.#wakeMs = Math.min(this.#wakeMs, ms);
    this.schedule.wakeAt(this.#wakeMs);
  }

  /** Sends the keepalives that are due, reports expired leases, and schedules the next tick. */
  tick(nowMs: number): void {
    if (nowMs >= this.#wakeMs) {
      this.#sendDue(nowMs);
      this.#wakeMs = Infinity;
      for (const renewal of this.renewals) this.#wakeMs = Math.min(this.#wakeMs, renewal.wakeMs);
    }
    if (this.renewals.size > 0) this.schedule.wakeAt(this.#wakeMs);
  }

  #sendDue(nowMs: number): void {
    const isShared = !this.#singles.isActive;
    // When one keepalive is due, also send those that are due within half a period. The sessions then soon share
    // one schedule, and one batch.
    const earlyMs = isShared ? this.periodMs / 2 : 0;
    const ready: Renewal[] = [];
    for (const renewal of this.renewals) {
      if (renewal.checkLease(nowMs) && renewal.isDue(nowMs + earlyMs)) ready.push(renewal);
    }
    if (!ready.some((renewal) => renewal.isDue(nowMs))) return;
    for (const renewal of ready) renewal.isSending = true;
    const size = isShared ? SESSIONS_MAX : 1;
    for (let at = 0; at < ready.length; at += size) void this.#send(ready.slice(at, at + size));
  }

  async #send(renewals: Renewal[]): Promise<void> {
    if (renewals.length > 1 && (await this.keepalives.pass(() => this.#sendTogether(renewals)))) return;
    for (const renewal of renewals) void this.keepalives.pass(() => this.#sendAlone(renewal));
  }

  async #sendAlone(renewal: Renewal): Promise<void> {
    renewal.begin();
    try {
      const request = { method: 'POST', path: `${renewal.path}/keepalive`, body: renewal.keepalive() } as const;
      const { body, sentMs } = await call<Reply>(this.pool, request, { ...this.#limits, signal: renewal.stopped });
      void renewal.answered(body, sentMs);
    } catch (error) {
      renewal.failed(error instanceof EpochError ? error.reason : undefined);
    }
  }

  /** Returns false if each session must send its own keepalive. */
  async #sendTogether(renewals: Renewal[]): Promise<boolean> {
    const over = new AbortController();
    const { signal } = over;
    const body = {
      // A getter, so that each try leaves out the sessions that were lost or closed since the previous try.
      get keepalives() {
        const live = renewals.filter(({ isStopped }) => !isStopped);
        return live.map((renewal) => ({ session_id: renewal.id, ...renewal.keepalive() }));
      },
    };
    let liveCount = renewals.length;
    for (const renewal of renewals) renewal.begin(() => --liveCount === 0 && over.abort());
    const overdue = () => void this.#endIfSwallowed(renewals[0]?.path ?? '', over);
    const cancelTimer = after(Math.min(this.periodMs, OVERDUE_MS_MAX), overdue, true);
    try {
      const request = { method: 'POST', path: '/v1/keepalives', body, isOptional: true } as const;
      const answer = await call<{ keepalives: Reply[] }>(this.pool, request, { ...this.#limits, signal });
      const replies = new Map<string | undefined, Reply>();
      for (const reply of answer.body.keepalives) {
        // Two renewals of one session can have different epochs. If either digest differs, both check their grant.
        if (!replies.get(reply.session_id)?.grants_differ) replies.set(reply.session_id, reply);
      }
      for (const renewal of renewals) void renewal.answered(replies.get(renewal.id) ?? {}, answer.sentMs);
      return true;
    } catch (error) {
      if (liveCount > 0 && !(error instanceof Unavailable)) {
        this.#singles.activate();
        return false;
      }
      // Do not fall back to one keepalive for each session. That would only add load to a cluster that cannot
      // serve.
      for (const renewal of renewals) renewal.failed(undefined);
      return true;
    } finally {
      cancelTimer();
      over.abort();
    }
  }

  /**
   * Aborts an overdue batch of keepalives if a proxy seems to drop only the batch route. To rule out a slow
   * cluster or an election, this method first reads one session by another route. If that read is answered and
   * the batch is still unanswered, the method aborts the batch.
   */
  async #endIfSwallowed(path: string, over: AbortController): Promise<void> {
    const { signal } = over;
    try {
      await call(this.pool, { method: 'GET', path }, { ...this.#limits, signal });
    } catch (error) {
      if (error instanceof Unavailable) return;
    }
    await pause(this.retryMs, { signal, isBackground: true });
    over.abort();
  }
}
