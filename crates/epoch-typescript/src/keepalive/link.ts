// A link groups the sessions that have the same client and the same TTL. They share their keepalive requests, and
// the streams on which nodes report lost grants.

import { EpochError, upgradeStep } from '../errors.js';
import { TRY_MS, call, type Limits } from '../transport/call.js';
import { Gate } from '../transport/gate.js';
import type { Pool } from '../transport/pool.js';
import { warn } from '../warn.js';
import { LossStreams, SESSIONS_MAX } from './losses.js';
import type { Renewal, Reply, Schedule, SharedLink } from './renewal.js';

const KEEPALIVES_IN_FLIGHT_MAX = 128;
const KEEPALIVES_PER_TTL = 4;
/** After a failure, keepalives are sent more often, because a load balancer may pick a frozen node several times. */
const RETRIES_PER_TTL = 16;
const RETRY_MS_MIN = 250;
/** The statuses with which a proxy refuses a path. */
const BLOCKED = [403, 404, 405];

export class Link implements SharedLink {
  readonly renewals = new Set<Renewal>();
  readonly keepalives = new Gate(KEEPALIVES_IN_FLIGHT_MAX);
  readonly losses: LossStreams;
  readonly periodMs: number;
  readonly retryMs: number;
  readonly #limits: Limits;
  /** The earliest time at which a lease ends or a keepalive is due. */
  #wakeMs = Infinity;
  #hasWarned = false;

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
    // When one keepalive is due, also send those that are due within half a period. The sessions then soon share
    // one schedule, and one batch.
    const earlyMs = this.periodMs / 2;
    const ready: Renewal[] = [];
    for (const renewal of this.renewals) {
      if (renewal.checkLease(nowMs) && renewal.isDue(nowMs + earlyMs)) ready.push(renewal);
    }
    if (!ready.some((renewal) => renewal.isDue(nowMs))) return;
    for (const renewal of ready) renewal.isSending = true;
    for (let at = 0; at < ready.length; at += SESSIONS_MAX) {
      void this.keepalives.pass(() => this.#send(ready.slice(at, at + SESSIONS_MAX)));
    }
  }

  #send(renewals: Renewal[]): Promise<void> {
    const [first, ...others] = renewals;
    return first && others.length === 0 ? this.#sendAlone(first) : this.#sendTogether(renewals);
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

  /** A single session uses another path, so a blocked one shows only later, as leases that expire. */
  readonly #warnIfBlocked = (status: number): void => {
    if (this.#hasWarned || !BLOCKED.includes(status)) return;
    this.#hasWarned = true;
    const step = upgradeStep('Stop a cluster older than 0.2.0');
    warn(`a proxy answers POST /v1/keepalives with ${status}, so leases will expire: let it pass every path on ${step}`);
  };

  async #sendTogether(renewals: Renewal[]): Promise<void> {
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
    try {
      const request = { method: 'POST', path: '/v1/keepalives', body, onProxyAnswer: this.#warnIfBlocked } as const;
      const answer = await call<{ keepalives: Reply[] }>(this.pool, request, { ...this.#limits, signal });
      const replies = new Map<string | undefined, Reply>();
      for (const reply of answer.body.keepalives) {
        // Two renewals of one session can have different epochs. If either digest differs, both check their grant.
        if (!replies.get(reply.session_id)?.grants_differ) replies.set(reply.session_id, reply);
      }
      for (const renewal of renewals) void renewal.answered(replies.get(renewal.id) ?? {}, answer.sentMs);
    } catch (error) {
      for (const renewal of renewals) renewal.failed(error instanceof EpochError ? error.reason : undefined);
    }
  }
}
