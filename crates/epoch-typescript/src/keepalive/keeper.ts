// Keeps sessions alive, in the keepalive thread or on the event loop.

import { after, nowMs } from '../clock.js';
import type { Fetch } from '../options.js';
import { call } from '../transport/call.js';
import { Pool } from '../transport/pool.js';
import type { Route } from '../transport/route.js';
import { Link } from './link.js';
import { type Held, Renewal, type Schedule, type Terms } from './renewal.js';

/** Timers stop in a suspend and leases do not: after a resume, a lapse is noticed within this time. */
const TICK_MS_MAX = 250;
/** Each tick looks at every session. This is below the lease's margin. */
const TICK_MS_MIN = 15;
/** How long the process's exit waits for its sessions to be closed. */
export const EXIT_MS = 3000;

/** A session, and the way to its cluster. */
export interface Address {
  path: string;
  client: string;
  route: Route;
  preferred: string;
}

export type Order =
  | ({ kind: 'track' } & Address & Terms)
  | { kind: 'hold'; path: string; held: Held }
  | { kind: 'forget'; path: string }
  | { kind: 'exit'; sessions: Address[]; done: Int32Array };

export class Keeper implements Schedule {
  offsetMs = 0;
  readonly #renewals = new Map<string, { renewal: Renewal; key: string }>();
  readonly #links = new Map<string, Link>();
  #timer: { atMs: number; cancel(): void } | undefined;

  constructor(private readonly onLoss: (path: string) => void) {}

  /** `sentMs` is on the sender's clock. The order's delay only makes leases end sooner. */
  obey(order: Order, sentMs: number, fetch?: Fetch): void {
    this.offsetMs = Math.max(sentMs - nowMs(), this.#renewals.size > 0 ? this.offsetMs : -Infinity);
    if (order.kind === 'track') this.#track(order, fetch);
    else if (order.kind === 'hold') this.#renewals.get(order.path)?.renewal.hold(order.held);
    else if (order.kind === 'forget') this.#forget(order.path);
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

  lost(path: string): void {
    this.#forget(path);
    this.onLoss(path);
  }

  #tick(): void {
    this.#timer = undefined;
    const now = this.nowMs();
    for (const { renewal } of this.#renewals.values()) renewal.tick(now);
  }

  #track(order: Order & { kind: 'track' }, fetch?: Fetch): void {
    // By TTL too, so that a short lease never queues behind the patient calls of long ones.
    const key = [order.client, order.route.home, order.ttlMs].join();
    const link = this.#links.get(key) ?? new Link(new Pool(order.route, fetch, true));
    if (link.sessions++ === 0) link.pool.preferred = order.preferred;
    this.#links.set(key, link);
    const renewal = new Renewal(order, link, this);
    this.#renewals.set(order.path, { renewal, key });
    renewal.tick(this.nowMs());
  }

  #forget(path: string): void {
    const tracked = this.#renewals.get(path);
    if (!tracked) return;
    this.#renewals.delete(path);
    tracked.renewal.stop();
    const link = this.#links.get(tracked.key);
    if (link && --link.sessions === 0) {
      this.#links.delete(tracked.key);
      link.pool.close();
    }
  }

  async #closeAll(sessions: Address[], done: Int32Array): Promise<void> {
    const links = new Map<string, Link>();
    const close = async ({ path, client, route, preferred }: Address) => {
      const renewal = this.#renewals.get(path)?.renewal;
      renewal?.stop();
      // A session whose release has begun is no longer tracked.
      let link = renewal?.link ?? links.get(client);
      if (!link) {
        link = new Link(new Pool(route, undefined, true));
        link.pool.preferred = preferred;
        links.set(client, link);
      }
      const { pool, keepalives } = link;
      await keepalives.pass(() => call(pool, { method: 'DELETE', path }, { deadlineMs: EXIT_MS }));
    };
    await Promise.allSettled(sessions.map(close));
    Atomics.store(done, 0, 1);
    Atomics.notify(done, 0);
  }
}
