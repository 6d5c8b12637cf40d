// Hands sessions to the process's keepalive thread, or to timers on the event loop if there is no thread.

import process from 'node:process';
import threads from 'node:worker_threads';
import { after, nowMs, pause } from '../clock.js';
import type { Fetch } from '../options.js';
import { warn } from '../warn.js';
import { EXIT_MS, Keeper, type Order, type Parting } from './keeper.js';
import { THREAD_SOURCE } from './thread-source.js';

/** How long a grant waits for the thread to start. A thread that starts later still receives its orders. */
const START_MS = 10_000;
/** The thread ends after this long without sessions, to free its memory. */
const IDLE_MS = 60_000;

const tracked = new Map<number, Keepalives>();
const announce = (key: number) => tracked.get(key)?.onChange();
const timers = new Keeper(announce);
let thread: { worker: threads.Worker; ready: Promise<void> } | undefined;
let hasFailed = false;
let staysReady = false;
let cancelIdleEnd: (() => void) | undefined;

/** Starts the keepalive thread. Await this before opening a session: the start may need a free event loop. */
export async function startThread(): Promise<void> {
  if (hasFailed) return;
  try {
    thread ??= spawn();
    endWhenIdle();
    await thread.ready;
  } catch (error) {
    fallBack(error);
  }
}

/**
 * Starts the keepalive thread and keeps it running. A job's retry often reaches an idle worker process, and
 * should not have to wait for the thread to start.
 */
export function keepThreadReady(): void {
  staysReady = true;
  void startThread();
}

function spawn() {
  // Clear Node's options, so that the application's loaders and preloaded modules do not run again in the thread.
  const options = { eval: true, execArgv: [], env: { ...process.env, NODE_OPTIONS: '' }, name: 'epochd' };
  // Avoid `new Worker(...)`, because bundlers treat its argument as a file name.
  const worker = Reflect.construct(threads.Worker, [THREAD_SOURCE, options]) as threads.Worker;
  const event = new Promise<void>((settle) => {
    const ended = (cause: unknown) => {
      if (thread?.worker === worker) fallBack(cause);
      settle();
    };
    worker.on('message', (key: number) => (key ? announce(key) : settle()));
    worker.on('error', ended).on('exit', () => ended('it was stopped'));
  });
  return { worker, ready: pause(START_MS, { event }).then(() => worker.unref()) };
}

function endWhenIdle(): void {
  const end = () => {
    if (tracked.size > 0 || staysReady) return;
    void thread?.worker.terminate();
    thread = undefined;
  };
  cancelIdleEnd?.();
  cancelIdleEnd = after(IDLE_MS, end, true);
}

function fallBack(cause: unknown): void {
  hasFailed = true;
  thread = undefined;
  warn(
    `the keepalive thread does not run (${String(cause)}), so code that blocks the event loop can lose ` +
      "its grants; allow worker threads, or connect with keepalive: 'timers'",
  );
  for (const keepalives of tracked.values()) keepalives.moveToTimers();
}

/** Closes or renews sessions during the process's `exit` event, when only the keepalive thread can still make calls. */
export function partAtExit(sessions: Parting[]): void {
  if (!thread || sessions.length === 0) return;
  const done = new Int32Array(new SharedArrayBuffer(4));
  thread.worker.postMessage([{ kind: 'exit', sessions, done } satisfies Order, nowMs()]);
  Atomics.wait(done, 0, 0, EXIT_MS);
}

/** The keepalives of one session, as its holder sees them. */
export class Keepalives {
  isInThread: boolean;
  readonly #orders: Order[] = [];

  constructor(
    private readonly key: number,
    wantsThread: boolean,
    private readonly fetch: Fetch | undefined,
    readonly onChange: () => void,
  ) {
    // The thread may have ended while the session was being opened.
    if (wantsThread && !thread) void startThread();
    this.isInThread = wantsThread && thread !== undefined;
    tracked.set(key, this);
  }

  order(order: Order): void {
    this.#orders.push(order);
    if (this.isInThread) thread?.worker.postMessage([order, nowMs()]);
    else timers.obey(order, nowMs(), this.fetch);
  }

  moveToTimers(): void {
    if (!this.isInThread) return;
    this.isInThread = false;
    for (const order of this.#orders.splice(0)) this.order(order);
  }

  stop(): void {
    if (!tracked.delete(this.key)) return;
    this.order({ kind: 'forget', key: this.key });
    if (thread && tracked.size === 0) endWhenIdle();
  }
}
