// Keeps sessions alive, in the keepalive thread or on the event loop.

import { after, nowMs } from '../clock.js';
import type { Fetch } from '../options.js';
import { call } from '../transport/call.js';
import { Gate } from '../transport/gate.js';
import { Pool } from '../transport/pool.js';
import type { Route } from '../transport/route.js';
import { Link } from './link.js';
import { type Held, Renewal, type Schedule, type Terms } from './renewal.js';

/**
 * The longest time between ticks. Timers pause during a suspend and leases do not, so this bounds how late a
 * lapse is noticed after a resume.
 */
const TICK_MS_MAX = 250;
/**
 * The shortest time between ticks. There is a minimum because a tick may scan all sessions of a link. It is
 * shorter than the lease's safety margin.
 */
const TICK_MS_MIN = 15;
/** How long the process's exit waits for its sessions to be closed. */
export const EXIT_MS = 3000;
/** How many sessions of one client are closed concurrently when the process exits. */
const CLOSES_IN_FLIGHT_MAX = 128;

/** A session's id, and how to reach its cluster. */
export interface Address {
  id: string;
  client: string;
  route: Route;
  preferred: string;
}

export type Order =
  | ({ kind: 'track' } & Address & Terms)
  | { kind: 'hold'; id: string; held: Held }
  | { kind: 'forget'; id: string }
  | { kind: 'exit'; sessions: Address[]; done: Int32Array };

export class Keeper implements Schedule {
  offsetMs = 0;
  readonly #renewals = new Map<string, { renewal: Renewal; key: string }>();
  readonly #links = new Map<string, Link>();
  #timer: { atMs: number; cancel(): void } | undefined;

  constructor(private readonly onLoss: (id: string) => void) {}

  /**
   * Carries out an order. `sentMs` is on the sender's clock, and is used to align the two threads' clocks. If
   * the order was delayed, the keeper underestimates the offset, and renews leases for too short a time,
   * which is safe.
   */
  obey(order: Order, sentMs: number, fetch?: Fetch): void {
    this.offsetMs = Math.max(sentMs - nowMs(), this.#renewals.size > 0 ? this.offsetMs : -Infinity);
    if (order.kind === 'track') this.#track(order, fetch);
    else if (order.kind === 'hold') this.#renewals.get(order.id)?.renewal.hold(order.held);
    else if (order.kind === 'forget') this.#forget(order.id);
    else void this.#closeAll(order.sessions, order.done);
  }

  nowMs(): number {
    return nowMs() + this.offsetMs;
  }

  wakeAt(ms: number): void {
    if (this.#timer && this.#timer.atMs <= ms) return;
    const delayMs = Math.min(Math.max(ms - this.nowMs(), TICK_MS_MIN), TICK_MS_MAX);
    const atMs = this.nowMs() + delayMs;
    if (this.#timer && this.#timer.atMs <= atMs) return;
    this.#timer?.cancel();
    this.#timer = { atMs, cancel: after(delayMs, () => this.#tick(), true) };
  }

  lost(id: string): void {
    this.#forget(id);
    this.onLoss(id);
  }

  #tick(): void {
    this.#timer = undefined;
    const now = this.nowMs();
    for (const link of this.#links.values()) link.tick(now);
  }

  #track(order: Order & { kind: 'track' }, fetch?: Fetch): void {
    // The key includes the TTL, so that a short lease never queues behind the longer time-outs of long leases.
    const key = [order.client, order.route.home, order.ttlMs].join();
    const link = this.#links.get(key) ?? new Link(poolFor(order, fetch), order.ttlMs, this);
    this.#links.set(key, link);
    const renewal = new Renewal(order, link, this);
    link.renewals.add(renewal);
    this.#renewals.set(order.id, { renewal, key });
    link.wakeAt(renewal.wakeMs);
  }

  #forget(id: string): void {
    const tracked = this.#renewals.get(id);
    if (!tracked) return;
    const { renewal, key } = tracked;
    this.#renewals.delete(id);
    renewal.stop();
    renewal.link.renewals.delete(renewal);
    if (renewal.link.renewals.size > 0) return;
    this.#links.delete(key);
    renewal.link.pool.close();
  }

  async #closeAll(sessions: Address[], done: Int32Array): Promise<void> {
    const pools = new Map<string, Pool>();
    const gates = new Map<string, Gate>();
    const close = async (address: Address) => {
      const renewal = this.#renewals.get(address.id)?.renewal;
      renewal?.stop();
      // If the session's release has already begun, it has no `renewal` any more, so use a pool for its client.
      const pool = renewal?.link.pool ?? pools.get(address.client) ?? poolFor(address);
      if (!renewal) pools.set(address.client, pool);
      const gate = gates.get(address.client) ?? new Gate(CLOSES_IN_FLIGHT_MAX);
      gates.set(address.client, gate);
      const request = { method: 'DELETE', path: `/v1/sessions/${address.id}` } as const;
      await gate.pass(() => call(pool, request, { deadlineMs: EXIT_MS }));
    };
    await Promise.allSettled(sessions.map(close));
    Atomics.store(done, 0, 1);
    Atomics.notify(done, 0);
  }
}

function poolFor({ route, preferred }: Address, fetch?: Fetch): Pool {
  const pool = new Pool(route, fetch, true);
  pool.preferred = preferred;
  return pool;
}
