// Keeps sessions alive, in the keepalive thread or on the event loop.

import { after, nowMs } from '../clock.js';
import type { Fetch } from '../options.js';
import { call } from '../transport/call.js';
import { Gate } from '../transport/gate.js';
import { type Call, Pool } from '../transport/pool.js';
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

/** A session at the process's exit. A resumed grant's session is renewed once more, and any other is closed. */
export interface Parting extends Address {
  key: number;
  isKept: boolean;
}

export type Order =
  | ({ kind: 'track' } & Address & Terms)
  | { kind: 'hold'; key: number; held: Held }
  | { kind: 'forget'; key: number }
  | { kind: 'exit'; sessions: Parting[]; done: Int32Array };

export class Keeper implements Schedule {
  offsetMs = 0;
  readonly #renewals = new Map<number, { renewal: Renewal; link: Link; linkKey: string }>();
  readonly #links = new Map<string, Link>();
  #timer: { atMs: number; cancel(): void } | undefined;

  /** `announce` is called when a renewal is lost, or has followed to a new epoch. */
  constructor(private readonly announce: (key: number) => void) {}

  /**
   * Carries out an order. `sentMs` is on the sender's clock, and is used to align the two threads' clocks. If
   * the order was delayed, the keeper underestimates the offset, and renews leases for too short a time,
   * which is safe.
   */
  obey(order: Order, sentMs: number, fetch?: Fetch): void {
    this.offsetMs = Math.max(sentMs - nowMs(), this.#renewals.size > 0 ? this.offsetMs : -Infinity);
    if (order.kind === 'track') this.#track(order, fetch);
    else if (order.kind === 'hold') this.#renewals.get(order.key)?.renewal.hold(order.held);
    else if (order.kind === 'forget') this.#forget(order.key);
    else void this.#partFrom(order.sessions, order.done);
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

  lost(key: number): void {
    this.#forget(key);
    this.announce(key);
  }

  followed(key: number): void {
    this.announce(key);
  }

  #tick(): void {
    this.#timer = undefined;
    const now = this.nowMs();
    for (const link of this.#links.values()) link.tick(now);
  }

  #track(order: Order & { kind: 'track' }, fetch?: Fetch): void {
    // The key includes the TTL, so that a short lease never queues behind the longer time-outs of long leases.
    const linkKey = [order.client, order.route.home, order.ttlMs].join();
    const link = this.#links.getOrInsertComputed(linkKey, () => new Link(poolFor(order, fetch), order.ttlMs, this));
    const renewal = new Renewal(order, link, this);
    link.renewals.add(renewal);
    this.#renewals.set(order.key, { renewal, link, linkKey });
    link.wakeAt(renewal.wakeMs);
  }

  #forget(key: number): void {
    const tracked = this.#renewals.get(key);
    if (!tracked) return;
    const { renewal, link, linkKey } = tracked;
    this.#renewals.delete(key);
    renewal.stop();
    link.renewals.delete(renewal);
    if (link.renewals.size > 0) return;
    this.#links.delete(linkKey);
    link.pool.close();
  }

  async #partFrom(sessions: Parting[], done: Int32Array): Promise<void> {
    const pools = new Map<string, Pool>();
    const gates = new Map<string, Gate>();
    const part = async (address: Parting) => {
      const tracked = this.#renewals.get(address.key);
      tracked?.renewal.stop();
      // If the session's release has already begun, it is no longer tracked, so use a pool for its client.
      const pool = tracked?.link.pool ?? pools.getOrInsertComputed(address.client, () => poolFor(address));
      const gate = gates.getOrInsertComputed(address.client, () => new Gate(CLOSES_IN_FLIGHT_MAX));
      const path = `/v1/sessions/${address.id}`;
      const request: Call = address.isKept ? { method: 'POST', path: `${path}/keepalive` } : { method: 'DELETE', path };
      await gate.pass(() => call(pool, request, { deadlineMs: EXIT_MS }));
    };
    await Promise.allSettled(sessions.map(part));
    Atomics.store(done, 0, 1);
    Atomics.notify(done, 0);
  }
}

function poolFor({ route, preferred }: Address, fetch?: Fetch): Pool {
  const pool = new Pool(route, fetch, true);
  pool.preferred = preferred;
  return pool;
}
