// Sends one try of a call, and classifies the failure if the try fails.

import { nowMs } from '../clock.js';
import { type Detail, EpochError, fromDetail, Unavailable } from '../errors.js';
import { readJson } from './http.js';
import type { Call, Pool } from './pool.js';

/** The reasons that are always retried. A refusal with status 503 is retried too, unless it is `CLOCK_POISONED`. */
const TRANSIENT = ['OVERLOADED', 'RATE_LIMITED', 'WRONG_CLUSTER'];

export const NO_NAME_SERVER = 'no name server answered';

export interface Answer<T> {
  body: T;
  /** When the answered try was sent. The value may be too early, but is never too late. */
  sentMs: number;
}

/** A failure after which the call is sent again. */
export interface Failure {
  cause: string;
  reason?: string;
}

/** A failure that ends the call. */
export interface Refusal {
  refusal: EpochError;
}

export type Outcome<T> = Answer<T> | Refusal | Failure;

/** No node served a call within its deadline. Any other `Unavailable` is the cluster's answer, or a wrong address. */
export class Outage extends Unavailable {}

export async function tryOnce<T>(pool: Pool, origin: string, call: Call, signal: AbortSignal): Promise<Outcome<T>> {
  const sentMs = nowMs();
  try {
    const response = await pool.send(origin, call, signal);
    const { status } = response;
    const body = await readJson(response);
    if (status === 200 && body) return { body: body as T, sentMs };
    if (typeof body?.reason !== 'string') call.onProxyAnswer?.(status);
    return refusalOf(pool, origin, status, body);
  } catch (error) {
    return failureOf(pool, error);
  }
}

/** Classifies an answer that is not a success. */
export function refusalOf(pool: Pool, origin: string, status: number, body: Detail | undefined): Refusal | Failure {
  if (typeof body?.reason !== 'string') return withoutReason(origin, status);
  const { reason, detail, field, scope, epoch, holder, attempt, highest, forgotten } = body;
  const message = pool.withoutSecrets(String(detail));
  if (TRANSIENT.includes(reason) || (status === 503 && reason !== 'CLOCK_POISONED')) {
    // Cut off the message's last clause, which only advises a retry.
    return { cause: message.replace(/; [^;]*$/, ''), reason };
  }
  const members = { reason, message, field, scope, epoch, holder, attempt, highest, forgotten };
  const given = Object.entries(members).filter(([, value]) => value !== undefined);
  return { refusal: fromDetail(Object.fromEntries(given)) };
}

/** Describes a try that ended without an answer. */
export function failureOf(pool: Pool, error: unknown): Failure {
  const reason = error instanceof EpochError ? error.reason : undefined;
  return { cause: pool.withoutSecrets(rootCause(error)), reason };
}

function withoutReason(origin: string, status: number): Refusal | Failure {
  const cause = `a proxy or web server answered ${status}`;
  if (status !== 401 && status !== 403) return { cause };
  const reason = status === 401 ? 'UNAUTHENTICATED' : 'PERMISSION_DENIED';
  return { refusal: fromDetail({ reason, message: `${origin}: ${cause}; check the credentials that it needs` }) };
}

/**
 * Describes why a request failed. `fetch` itself says only "fetch failed". If a host has several addresses,
 * the error has an empty message, so its code is used.
 */
export function rootCause(error: unknown): string {
  const { cause = error } = Object(error) as { cause?: unknown };
  const { message, code } = Object(cause) as { message?: string; code?: string };
  return (message === '' ? code : message?.trim()) ?? String(cause);
}

/**
 * Builds the error for a call that no node served. If a node refused the call, the error's advice depends on that
 * refusal's reason.
 */
export function unavailable(failures: Map<string, Failure>): Unavailable {
  const reasons = [...failures.values()].flatMap(({ reason }) => reason ?? []);
  const reason = reasons.find((each) => each !== 'WRONG_CLUSTER') ?? reasons[0];
  const causes = [...failures].map(([origin, { cause }]) => `${origin} (${cause})`).join(', ');
  let step = 'check the endpoints and that a majority of the nodes runs, then try again';
  if (reason === 'WRONG_CLUSTER') {
    step = 'check the endpoints; if you have replaced the cluster on purpose, restart this program';
  } else if (reason === 'RATE_LIMITED' || reason === 'OVERLOADED' || reason === 'WATCH_LIMIT') {
    step = 'try again later';
  } else if (!reason && causes.includes(NO_NAME_SERVER)) {
    step = "check this host's name servers, or raise the deadline";
  } else if (!reason && causes.includes('EMFILE')) {
    step = 'this process has too many open files: close some, or raise its limit (ulimit -n)';
  } else if (!reason && causes.includes('(bad port)')) {
    step = 'fetch never connects to that port: give the node another, or omit the option fetch';
  } else if (!reason && causes.includes('altnames')) {
    step = "use an address that the node's certificate lists, or add this one to its subjectAltName";
  } else if (!reason && /certificate|SSL|TLS|fatal alert|Parse Error/.test(causes)) {
    step = 'check whether the nodes serve TLS, and the options ca, cert and key';
    if (causes.includes('self-signed')) {
      step += '; an empty node waits for `epochctl cluster form`';
    }
  }
  const isAstray = [...failures.values()].every((failure) => failure.reason === 'WRONG_CLUSTER');
  const Kind = reason && isAstray ? Unavailable : Outage;
  return new Kind(`no epochd node served the call: ${causes}; ${step}`, reason ? { reason } : {});
}
