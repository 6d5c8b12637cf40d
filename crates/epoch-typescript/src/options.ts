// What `connect` and `grant` take.

import type { Duration } from './values.js';

/** The part of `fetch` that the client uses. The body must be a stream. */
export type Fetch = (
  url: string,
  init: { method: string; headers: Record<string, string>; body?: string; signal: AbortSignal },
) => Promise<{ status: number; headers: { get(name: string): string | null }; body: unknown }>;

/** The variables and the files are first read at the client's first call. */
export interface ConnectOptions {
  /** A list, or text with commas. Default: `EPOCHCTL_ENDPOINTS`, else those of `epochd dev`. */
  endpoints?: string | readonly string[] | undefined;
  /** This worker's name. Default: `host:pid`. With permissions: `principal/host:pid`. */
  holder?: string | undefined;
  /** How long a grant outlives a worker that has died. Default: 10 s. */
  ttl?: Duration | undefined;
  /** With `attempt`, for a process that runs one job: the default for grants outside `withAttempt`. */
  task?: string | undefined;
  attempt?: number | undefined;
  /** How long one call may take, retries included. Default: 10 s. */
  deadline?: Duration | undefined;
  token?: string | undefined;
  /** It is read again for each call. Default: `EPOCHCTL_TOKEN_FILE`. */
  tokenFile?: string | undefined;
  /** The path of the CAs' PEM file. It can be renewed, like `cert` and `key`. Default: `EPOCHCTL_CA`. */
  ca?: string | undefined;
  /** The path of the client certificate. Default: `EPOCHCTL_CERT`. */
  cert?: string | undefined;
  /** The path of its key. Default: `EPOCHCTL_KEY`. */
  key?: string | undefined;
  /** The schema of the PostgreSQL guard. Default: `epoch_guard`. */
  guardSchema?: string | undefined;
  /** Sends every request. No other thread can call it, so `keepalive` then defaults to `timers`. */
  fetch?: Fetch | undefined;
  /** A `thread` keeps grants while the event loop is blocked. It connects directly, never by `fetch`. */
  keepalive?: 'thread' | 'timers' | undefined;
}

export interface GrantOptions {
  /** How long to queue before `ScopeHeld` is thrown. Default: 0. */
  wait?: Duration | undefined;
  /** Cancels the wait, and leaves no grant. It has no effect once the grant is handed out. */
  signal?: AbortSignal | undefined;
  /** Default: the client's. */
  ttl?: Duration | undefined;
  /** The job that this is an attempt of. Default: that of the enclosing `withAttempt`, job or activity. */
  task?: string | undefined;
  /** From 1. It ends the grants of the task's lower attempts, and throws `AttemptReplaced` after a higher one. */
  attempt?: number | undefined;
  /** The grant is kept only while `progress()` is called at least this often. */
  stallLimit?: Duration | undefined;
  /** How long nobody gets the scope after this worker has died. */
  lockDelay?: Duration | undefined;
  /** Text that `epochctl get` shows. */
  metadata?: string | undefined;
  /** For a guard that demands an audience of a certificate. */
  audience?: string | readonly string[] | undefined;
  /** For a guard that demands the signatures of several nodes. */
  signatures?: number | undefined;
  /** Signs each call to a gateway with a key of the grant's own. */
  proof?: boolean | undefined;
  /** Databases and gateways. The grant is handed out when the barrier is committed in each. */
  barriers?: readonly object[] | undefined;
}
