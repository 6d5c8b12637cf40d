// What a call to a gateway carries and what its refusal means, over HTTP and MCP alike.

import { after, nowMs, pause } from '../clock.js';
import { CallInDoubt, CertificateInvalid, type EpochError, fromGateway, GrantLost } from '../errors.js';
import type { Lease } from '../lease.js';
import { type Duration, durationMs, text } from '../values.js';

/** How long an earlier call is waited for: a route's default `timeout`, and time to record it. */
export const WAIT_MS = 65_000;
export const PAUSE_MS = 250;
/** The last attempt at a barrier still outlasts the gateway's default `wait`. */
const TRY_MS_MIN = 5000;

export interface FenceOptions {
  /** A call that is not bound to a grant carries the innermost grant whose scope begins with this. */
  scopePrefix?: string;
  /** How long a barrier is repeated while a call is in flight or the gateway cannot serve. Default: 65 s. */
  barrierWait?: Duration;
}

export interface FenceSettings {
  scopePrefix: string;
  barrierWaitMs: number;
}

export function settingsOf({ scopePrefix = '', barrierWait = WAIT_MS }: FenceOptions): FenceSettings {
  return { scopePrefix: text('scopePrefix', scopePrefix), barrierWaitMs: durationMs('barrierWait', barrierWait) };
}

/** The values of one attempt, by their names after `Epoch-` or `epochd/`. */
export function credentials(lease: Lease | undefined, method: string, url: string): [string, string | number][] {
  if (!lease) return [];
  const certificate = lease.certificate();
  const values: [string, string | number][] = [['certificate', certificate]];
  const proof = lease.proof(method, url, certificate);
  if (proof) values.push(['proof', proof]);
  // Only the gateway knows whether this is a write, and whether its intent took effect. But until it
  // has seen the successor, it would forward the write. A revision that no scope reaches makes it refuse.
  if (lease.loss() ?? lease.callInDoubt) values.push(['expected-revision', Number.MAX_SAFE_INTEGER]);
  return values;
}

/** What to throw. A lost grant explains other refusals, but must not hide a doubt. */
export function refused(lease: Lease | undefined, refusal: EpochError): EpochError {
  if (!lease) {
    if (!(refusal instanceof CertificateInvalid)) return refusal;
    const hint =
      'the call has no grant: inside client.withGrant(), use gateway.bind(grant) or fenceTools(client, { grant })';
    return new CertificateInvalid(`${refusal.message}; ${hint}`, refusal.detail);
  }
  if (refusal instanceof CallInDoubt) return (lease.callInDoubt ??= refusal);
  if (refusal instanceof GrantLost) {
    lease.lose(refusal);
    return refusal;
  }
  if (lease.callInDoubt) return lease.callInDoubt;
  const loss = lease.loss();
  if (!loss) return refusal;
  const Kind = loss.constructor as typeof EpochError;
  return new Kind(loss.message, { ...loss.detail, gateway: refusal.detail.gateway });
}

/** The refusal of a barrier that got no answer. `gateway` is an origin, or `mcp`. */
export function unreachable(gateway: string, cause: unknown): EpochError {
  const where = gateway === 'mcp' ? 'over MCP' : `at ${gateway}`;
  const message = `the barrier ${where} failed: ${String(cause)}; check that the gateway runs`;
  return fromGateway(gateway, 'NOT_FORWARDED', message);
}

/** Repeats a barrier. `attempt` returns its refusal, if there is one. */
export async function repeatBarrier(
  lease: Lease,
  waitMs: number,
  tryOnce: (timeoutMs: number) => Promise<EpochError | undefined>,
): Promise<void> {
  const deadline = nowMs() + waitMs;
  // Waiting for the predecessor's call is not stalling.
  let stopProgress = after(PAUSE_MS, function report() {
    lease.progress();
    stopProgress = after(PAUSE_MS, report);
  });
  try {
    for (;;) {
      const refusal = await tryOnce(Math.ceil(Math.max(deadline - nowMs(), TRY_MS_MIN)));
      if (!refusal) return;
      const error = refused(lease, refusal);
      if (!error.retryable || nowMs() >= deadline) throw error;
      await pause(PAUSE_MS);
    }
  } finally {
    stopProgress();
  }
}

/** The members of an object, and none of any other value. */
export function membersOf(value: unknown): Record<string, unknown> {
  return typeof value === 'object' && value !== null ? (value as Record<string, unknown>) : {};
}
