// The options of `connect`, `grant`, `resume` and `watch`.

import type { Duration } from './values.js';

/** The part of `fetch` that the client uses. The body must be a stream. */
export type Fetch = (
  url: string,
  init: { method: string; headers: Record<string, string>; body?: string; signal: AbortSignal },
) => Promise<{ status: number; headers: { get(name: string): string | null }; body: unknown }>;

/** The options of `connect`. Environment variables and files are first read at the client's first call. */
export interface ConnectOptions {
  /**
   * The nodes' addresses, as a list or separated by commas. Default: `EPOCHCTL_ENDPOINTS`, or else the
   * addresses of `epochd dev`.
   */
  endpoints?: string | readonly string[] | undefined;
  /**
   * This worker's name. Default: `host:pid`, or `principal/host:pid` if the cluster has permissions.
   *
   * With a token or a certificate and no `holder`, the client's first grant takes one more call, to get the
   * principal.
   */
  holder?: string | undefined;
  /** How long a grant outlives a worker that has died. Default: 10 s. */
  ttl?: Duration | undefined;
  /**
   * `task` and `attempt` are the defaults for grants outside `withAttempt`. Use them in a process that runs one job.
   */
  task?: string | undefined;
  attempt?: number | undefined;
  /** The databases and gateways in which every grant and every step raises a barrier. See `GrantOptions`. */
  barriers?: readonly object[] | undefined;
  /** How long one call may take, retries included. Default: 10 s. */
  deadline?: Duration | undefined;
  token?: string | undefined;
  /** The path of a file with the token. The file is read again for each call. Default: `EPOCHCTL_TOKEN_FILE`. */
  tokenFile?: string | undefined;
  /**
   * The path of the CAs' PEM file. The files of `ca`, `cert` and `key` can be replaced while the client runs.
   * Default: `EPOCHCTL_CA`.
   */
  ca?: string | undefined;
  /** The path of the client certificate. Default: `EPOCHCTL_CERT`. */
  cert?: string | undefined;
  /** The path of the client certificate's key. Default: `EPOCHCTL_KEY`. */
  key?: string | undefined;
  /** The schema of the PostgreSQL guard. Default: `epoch_guard`. */
  guardSchema?: string | undefined;
  /**
   * Your own function for sending requests. It is called only for the `endpoints`, and does its own TLS.
   * Another thread cannot call it, so `keepalive` then defaults to `'timers'`, and a grant keeps the process
   * running until you release it.
   */
  fetch?: Fetch | undefined;
  /**
   * Where keepalives are sent from. A `'thread'` keeps grants alive while the event loop is blocked, and
   * connects directly, never through `fetch`. With `'timers'`, the event loop sends them. Default:
   * `'thread'`.
   */
  keepalive?: 'thread' | 'timers' | undefined;
}

export interface GrantOptions {
  /**
   * How long to queue before `ScopeHeld` is thrown. Default: 0. With `'forever'` or `Infinity`, the wait also outlasts
   * any outage of the cluster. If the process is paused past the TTL while it waits, it joins the queue again.
   */
  wait?: Duration | undefined;
  /** Aborting this signal cancels the wait, and leaves no grant. It has no effect once the grant is returned. */
  signal?: AbortSignal | undefined;
  /** How long the grant outlives a worker that has died. Default: the client's `ttl`. */
  ttl?: Duration | undefined;
  /** The name of the job that the grant belongs to. Default: that of the enclosing `withAttempt`, job or activity. */
  task?: string | undefined;
  /**
   * The attempt's number, from 1. Acquiring the grant ends the grants of the task's lower attempts, and
   * throws `AttemptReplaced` if a higher attempt has begun.
   */
  attempt?: number | undefined;
  /** The grant is kept only while `progress()` is called at least this often. */
  stallLimit?: Duration | undefined;
  /** How long the scope stays blocked for everyone after this worker has died. */
  lockDelay?: Duration | undefined;
  /** Text that `get`, `list`, `watch` and `follow` show with the holder, such as its address. At most 1 KiB. */
  metadata?: string | undefined;
  /** The certificate's audience, for a guard that requires one. */
  audience?: string | readonly string[] | undefined;
  /** How many nodes sign the certificate, for a guard that requires several signatures. Default: 1. */
  signatures?: number | undefined;
  /** Whether each call to a gateway is signed with a key that only this grant has. Default: false. */
  proof?: boolean | undefined;
  /**
   * Databases and gateways in which to raise a barrier, besides the client's. The grant is returned once every barrier
   * is committed. A write to a database without a barrier throws `UsageError`. An empty list allows such writes: it
   * states that you read only inside guarded transactions.
   */
  barriers?: readonly object[] | undefined;
}

/** The options of `grantAll`, which never waits. */
export type GrantAllOptions = Omit<GrantOptions, 'wait'>;

/** The options of `resume`. All other terms are those that the grant was acquired with. */
export interface ResumeOptions extends Pick<GrantOptions, 'signal' | 'barriers'> {
  /** The step's position, from 1. It rises in the run, and is equal in all attempts of the step. */
  step: number;
  /**
   * The attempt's number, from 1. Without one, the attempt that resumes last counts as the step's retry. Default: that
   * of the enclosing `withAttempt`, job or activity.
   */
  attempt?: number | undefined;
  /** The steps from this position on may run side by side with this one. Lower ones are over. Default: `step`. */
  besideFrom?: number | undefined;
  /** Positions at or above `besideFrom` that are over too. */
  givenUp?: readonly number[] | undefined;
  /** The run's holder from this step on. Default: the present one. */
  holder?: string | undefined;
  /** The grant's metadata from this step on. Default: the present text. */
  metadata?: string | undefined;
}

export interface FollowOptions {
  /** Aborting this signal closes the connection, and makes the loop throw the signal's reason. */
  signal?: AbortSignal | undefined;
}

/** The options of `watch`. With neither `scope` nor `prefix`, it watches every scope. */
export interface WatchOptions extends FollowOptions {
  scope?: string | undefined;
  prefix?: string | undefined;
  /** The cursor of a list or of an event. The watch starts right after it. Default: now. */
  after?: string | undefined;
}
