// The keepalives of one session.

import { createHash } from 'node:crypto';
import { EpochError } from '../errors.js';
import { ATTEMPT_MS, call } from '../transport/call.js';
import { LeaseCell, type Loss } from './cell.js';
import type { Link } from './link.js';
import { followLosses, type Listener, type Notice } from './losses.js';

const KEEPALIVES_PER_TTL = 4;
/** After a failure they follow faster: a load balancer may pick a frozen node several times. */
const RETRIES_PER_TTL = 16;
const RETRY_MS_MIN = 250;
/** Keepalives are due at multiples of this, so that those of many sessions are sent together. */
const SLOT_MS = 100;

export interface Terms {
  /** The session's path, which contains its secret id. */
  path: string;
  ttlMs: number;
  cell: ArrayBufferLike;
  /** Waiting for the scope is not stalling, until this time. */
  waitEndMs: number;
}

export interface Held {
  scope: string;
  epoch: number;
}

export interface Schedule {
  /** The clock of the thread that holds the grants, minus this thread's. Never too high. */
  readonly offsetMs: number;
  nowMs(): number;
  wakeAt(ms: number): void;
  lost(path: string): void;
}

export class Renewal implements Listener {
  readonly #stop = new AbortController();
  readonly stopped: AbortSignal = this.#stop.signal;
  readonly path: string;
  readonly #cell: LeaseCell;
  readonly #periodMs: number;
  #held: Held | undefined;
  #dueMs: number;
  #isSending = false;

  constructor(
    private readonly terms: Terms,
    readonly link: Link,
    private readonly schedule: Schedule,
  ) {
    this.path = terms.path;
    this.#cell = new LeaseCell(terms.cell);
    this.#periodMs = terms.ttlMs / KEEPALIVES_PER_TTL;
    this.#dueMs = this.#nextAfter(this.#cell.endMs - terms.ttlMs);
  }

  hold(held: Held): void {
    this.#held = held;
    void followLosses(this.link, this);
  }

  /** Does what is due, and asks to be woken for what comes next. */
  tick(nowMs: number): void {
    const loss = this.#cell.loss(nowMs);
    if (loss) {
      this.#lose(loss);
      return;
    }
    if (!this.#isSending && this.#dueMs <= nowMs) void this.#send();
    this.schedule.wakeAt(Math.min(this.#cell.endMs, this.#isSending ? Infinity : this.#dueMs));
  }

  subscribed(): void {
    this.#dueMs = 0;
    this.tick(this.schedule.nowMs());
  }

  notified({ reason, lost }: Notice): void {
    if (reason === 'SESSION_EXPIRED' || lost?.some(({ kind }) => kind === 'expired')) this.#lose('expired');
    else if (this.#isAmong(lost)) this.#lose('superseded');
  }

  stop(): void {
    this.#stop.abort();
  }

  async #send(): Promise<void> {
    this.#isSending = true;
    const nextMs = await this.link.keepalives.pass(() => this.#keepAlive());
    this.#dueMs = Math.min(this.#dueMs, nextMs);
    this.#isSending = false;
    if (!this.stopped.aborted) this.tick(this.schedule.nowMs());
  }

  /** Returns when the next one is due. */
  async #keepAlive(): Promise<number> {
    const { path, schedule } = this;
    const { ttlMs, waitEndMs } = this.terms;
    const retryMs = Math.min(Math.max(ttlMs / RETRIES_PER_TTL, RETRY_MS_MIN), ATTEMPT_MS);
    const attemptMs = Math.min(this.#periodMs, ATTEMPT_MS);
    const limits = { deadlineMs: ttlMs, attemptMs, retryMs, signal: this.stopped };
    // A stream that opens from here on needs a later keepalive than this one.
    this.#dueMs = Infinity;
    if (!this.#held && schedule.nowMs() < waitEndMs) this.#cell.advance();
    const body = { grants: this.#held && digest(this.#held), progress: this.#cell.progress };
    try {
      const request = { method: 'POST', path: `${path}/keepalive`, body } as const;
      const answer = await call<{ ttl?: string; grants_differ?: boolean }>(this.link.pool, request, limits);
      const sentMs = answer.sentMs + schedule.offsetMs;
      // A loss is final, even if the cluster has kept the session.
      if (answer.body.ttl && !this.#cell.loss(schedule.nowMs())) this.#cell.renew(sentMs, ttlMs);
      if (answer.body.grants_differ) await this.#compareGrants();
      return this.#nextAfter(sentMs);
    } catch (error) {
      const reason = error instanceof EpochError ? error.reason : undefined;
      if (reason === 'SESSION_STALLED') this.#cell.blame('stalled');
      if (reason === 'UNAUTHENTICATED' || reason === 'PERMISSION_DENIED') this.#cell.blame('denied');
      this.notified({ reason });
      return schedule.nowMs() + retryMs;
    }
  }

  /** The digest also differs after somebody has transferred another scope to the session. */
  async #compareGrants(): Promise<void> {
    const limits = { deadlineMs: this.#periodMs, signal: this.stopped };
    const request = { method: 'GET', path: this.path } as const;
    const { body } = await call<{ grants?: Held[] }>(this.link.pool, request, limits);
    if (!this.#isAmong(body.grants)) this.#lose('superseded');
  }

  #isAmong(grants: Held[] = []): boolean {
    return grants.some(({ scope, epoch }) => scope === this.#held?.scope && epoch === this.#held.epoch);
  }

  /** With jitter, so that sessions spread out again after a failover. */
  #nextAfter(sentMs: number): number {
    const dueMs = sentMs + this.#periodMs * (1 - Math.random() / 10);
    return dueMs - (dueMs % SLOT_MS);
  }

  #lose(cause: Loss): void {
    if (this.stopped.aborted) return;
    this.#cell.lose(cause, this.schedule.nowMs());
    this.schedule.lost(this.path);
  }
}

function digest({ scope, epoch }: Held): string {
  return createHash('sha256').update(`${scope}\0${epoch}`).digest('hex').slice(0, 16);
}
