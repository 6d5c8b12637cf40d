// Manages one session's keepalives: it schedules the next keepalive, builds its content, and handles its answer.

import { hash } from 'node:crypto';
import { EpochError } from '../errors.js';
import { call, type Limits } from '../transport/call.js';
import type { Gate } from '../transport/gate.js';
import { type Page, pages } from '../transport/pages.js';
import type { Call, Pool } from '../transport/pool.js';
import { LeaseCell, type Loss } from './cell.js';
import type { Listener, LossStreams, Notice } from './losses.js';

/** The due times of keepalives are rounded to multiples of this, so that many sessions need only a few timers. */
const SLOT_MS = 100;

export interface Terms {
  /** The session's secret id. */
  id: string;
  /** Names this renewal. A session has several if it has several grants, or steps that run side by side. */
  key: number;
  ttlMs: number;
  cell: SharedArrayBuffer;
  /**
   * Until this time, a session that waits for its scope reports progress, so that waiting is not taken for a stall.
   */
  waitEndMs: number;
  /** The session's grant, if the call that opened the session also acquired the scope. */
  held: Held | undefined;
  /** For a step, the request that follows the run to its current epoch. */
  follow: Call | undefined;
}

export interface Held {
  scope: string;
  epoch: number;
  /** The digest of all the session's grants, if it has several. */
  digest?: string | undefined;
}

/** The answer to one session's keepalive. The session was renewed only if the answer has a `ttl`. */
export interface Reply {
  session_id?: string;
  ttl?: string;
  grants_differ?: boolean;
  reason?: string;
}

export interface Schedule {
  /** The clock of the thread that holds the grants, minus this thread's clock. The estimate is never too high. */
  readonly offsetMs: number;
  nowMs(): number;
  wakeAt(ms: number): void;
  lost(key: number): void;
  followed(key: number): void;
}

/** What a renewal shares with the other sessions of its link. */
export interface SharedLink {
  readonly pool: Pool;
  readonly keepalives: Gate;
  readonly losses: LossStreams;
  readonly periodMs: number;
  readonly retryMs: number;
  wakeAt(ms: number): void;
}

export class Renewal implements Listener {
  readonly #stop = new AbortController();
  readonly stopped: AbortSignal = this.#stop.signal;
  /** A copy of `stopped.aborted`, which is too slow to read for thousands of sessions. */
  isStopped = false;
  readonly id: string;
  readonly path: string;
  /** True from the moment a keepalive is queued until `answered` or `failed` has handled it. */
  isSending = false;
  readonly #cell: LeaseCell;
  #held: Held | undefined;
  #digest: string | undefined;
  #dueMs: number;
  #onStop: (() => void) | undefined;

  constructor(
    private readonly terms: Terms,
    private readonly link: SharedLink,
    private readonly schedule: Schedule,
  ) {
    this.id = terms.id;
    this.path = `/v1/sessions/${terms.id}`;
    this.#cell = new LeaseCell(terms.cell);
    this.#dueMs = this.#nextAfter(this.#cell.endMs - terms.ttlMs);
    if (terms.held) this.hold(terms.held);
  }

  /** When the lease ends or the next keepalive is due, whichever comes first. */
  get wakeMs(): number {
    return Math.min(this.#cell.endMs, this.isSending ? Infinity : this.#dueMs);
  }

  hold(held: Held): void {
    this.#held = held;
    this.#digest = held.digest;
    this.link.losses.add(this);
  }

  /** Reports the loss if the lease has run out. Returns whether the session is still being renewed. */
  checkLease(nowMs: number): boolean {
    const loss = this.#cell.loss(nowMs);
    if (loss) this.#lose(loss);
    return !this.isStopped;
  }

  isDue(byMs: number): boolean {
    return !this.isSending && this.#dueMs <= byMs;
  }

  /** Call this before a keepalive's first try. `onStop` runs when the session stops, or at once if it has stopped. */
  begin(onStop?: () => void): void {
    // Clear the due time. If a loss stream connects after this point, `subscribed` sets the due time again,
    // because only a later keepalive can find a loss from before the stream connected.
    this.#dueMs = Infinity;
    this.#onStop = onStop;
    if (this.isStopped) onStop?.();
  }

  keepalive(): { grants: string | undefined; progress: number } {
    if (this.#held) this.#digest ??= digestOf([this.#held]);
    else if (this.schedule.nowMs() < this.terms.waitEndMs) this.#cell.advance();
    return { grants: this.#digest, progress: this.#cell.progress };
  }

  /** Handles a keepalive's answer. `sentMs` is when the answered try was sent, on this thread's clock. */
  async answered({ ttl, reason, grants_differ }: Reply, sentMs: number): Promise<void> {
    if (!ttl || this.isStopped) {
      this.failed(reason);
      return;
    }
    const { schedule } = this;
    const renewedMs = sentMs + schedule.offsetMs;
    // Do not renew a lease that already counts as lost, even if the cluster has kept the session. A loss is
    // final.
    if (!this.#cell.loss(schedule.nowMs())) this.#cell.renew(renewedMs, this.terms.ttlMs);
    try {
      if (grants_differ) await this.link.keepalives.pass(() => this.#checkGrant());
      this.#continueAt(this.#nextAfter(renewedMs));
    } catch (error) {
      this.failed(error instanceof EpochError ? error.reason : undefined);
    }
  }

  failed(reason: string | undefined): void {
    if (this.isStopped) return;
    if (reason === 'SESSION_STALLED') this.#cell.blame('stalled');
    if (reason === 'UNAUTHENTICATED' || reason === 'PERMISSION_DENIED') this.#cell.blame('denied');
    this.notified({ reason });
    this.#continueAt(this.schedule.nowMs() + this.link.retryMs);
  }

  subscribed(): void {
    this.#dueMs = 0;
    this.link.wakeAt(this.wakeMs);
  }

  notified({ reason, lost }: Notice): void {
    if (reason === 'SESSION_EXPIRED' || lost?.some(({ kind }) => kind === 'expired')) this.#lose('expired');
    else if (!this.terms.follow && this.#isAmong(lost)) this.#lose('superseded');
    // If this check fails, the next keepalive's digest differs, and repeats it.
    else if (this.terms.follow && lost?.length) this.#checkGrant().catch(() => undefined);
  }

  stop(): void {
    if (this.isStopped) return;
    this.isStopped = true;
    this.#stop.abort();
    this.#onStop?.();
    this.link.losses.delete(this);
  }

  #continueAt(nextMs: number): void {
    this.#dueMs = Math.min(this.#dueMs, nextMs);
    this.isSending = false;
    this.#onStop = undefined;
    if (!this.isStopped) this.link.wakeAt(this.wakeMs);
  }

  /**
   * Checks whether the session still has its grant. A differing digest does not prove a loss: it also differs
   * after another scope was transferred to the session.
   */
  async #checkGrant(): Promise<void> {
    const limits = { deadlineMs: this.link.periodMs, signal: this.stopped };
    if (this.terms.follow) return this.#follow(this.terms.follow, limits);
    const { pool } = this.link;
    const send = (request: Call) => call<Page & { grants?: Held[] }>(pool, request, limits);
    for await (const { grants } of pages(pool, this.path, send)) {
      if (this.#isAmong(grants)) return;
    }
    this.#lose('superseded');
  }

  /** Follows in this thread, so that a step whose event loop is blocked still sees its loss. */
  async #follow(request: Call, limits: Limits): Promise<void> {
    try {
      const { scope, epoch } = (await call<{ grant: Held }>(this.link.pool, request, limits)).body.grant;
      if (epoch <= (this.#held?.epoch ?? 0)) return;
      this.#held = { scope, epoch };
      this.#digest = undefined;
      this.#cell.epoch = epoch;
      this.schedule.followed(this.terms.key);
    } catch (error) {
      const loss = this.#cell.readRefusal(error);
      if (!loss) throw error;
      this.#lose(loss);
    }
  }

  #isAmong(grants: Held[] = []): boolean {
    return grants.some(({ scope, epoch }) => scope === this.#held?.scope && epoch === this.#held.epoch);
  }

  /** Returns when the next keepalive is due. Jitter spreads unbatched keepalives out again after a failover. */
  #nextAfter(sentMs: number): number {
    const dueMs = sentMs + this.link.periodMs * (1 - Math.random() / 10);
    return dueMs - (dueMs % SLOT_MS);
  }

  #lose(cause: Loss): void {
    if (this.isStopped) return;
    this.#cell.lose(cause, this.schedule.nowMs());
    this.schedule.lost(this.terms.key);
  }
}

/** Returns the digest that a keepalive carries: the sum of the grants' hashes. */
export function digestOf(grants: readonly Held[]): string {
  const hashes = grants.map(({ scope, epoch }) => hash('sha256', `${scope}\0${epoch}`, 'buffer').readBigUInt64BE());
  const sum = hashes.reduce((one, other) => one + other, BigInt(0));
  return BigInt.asUintN(64, sum).toString(16).padStart(16, '0');
}
