// The parts of a gateway call that HTTP and MCP share: its credentials, its refusals and the barrier.

import { after, nowMs, pause } from '../clock.js';
import { CallInDoubt, CertificateInvalid, type EpochError, fromGateway, GrantLost } from '../errors.js';
import type { Lease } from '../lease.js';
import { type Duration, durationMs, text } from '../values.js';

/**
 * How long to wait for an earlier call: a route's default `timeout`, plus time for the gateway to record the call.
 */
export const WAIT_MS = 65_000;
export const PAUSE_MS = 250;
/** The shortest time-out of one try at a barrier. It is longer than the gateway's default `wait`. */
const TRY_MS_MIN = 5000;

export interface FenceOptions {
  /** A call that is not bound to a grant uses the innermost grant whose scope begins with this prefix. */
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

/** Returns the credentials for one try. The caller prefixes each name with `Epoch-` or `epochd/`. */
export function credentials(lease: Lease | undefined, method: string, url: string): [string, string | number][] {
  if (!lease) return [];
  const certificate = lease.certificate();
  const values: [string, string | number][] = [['certificate', certificate]];
  const proof = lease.proof(method, url, certificate);
  if (proof) values.push(['proof', proof]);
  // A call is sent even if its grant is lost, because only the gateway knows whether the call is a write, and
  // whether its intent has already taken effect. However, a gateway that has not yet seen the next holder would
  // forward the write. To make the gateway refuse it, send an expected revision that no scope can reach.
  if (lease.loss() ?? lease.gatewayCalls.failure) values.push(['expected-revision', Number.MAX_SAFE_INTEGER]);
  return values;
}

/**
 * Chooses the error to throw for a gateway's refusal. If the grant is lost, the loss is thrown instead of the
 * refusal. A `CallInDoubt` is never replaced by the loss.
 */
export function refused(lease: Lease | undefined, refusal: EpochError): EpochError {
  if (!lease) {
    if (!(refusal instanceof CertificateInvalid)) return refusal;
    const hint =
      'the call has no grant: inside client.withGrant(), use gateway.bind(grant) or fenceTools(client, { grant })';
    return new CertificateInvalid(`${refusal.message}; ${hint}`, refusal.detail);
  }
  // The first `CallInDoubt` stays. It replaces a step's retryable refusal, because it needs an operator.
  if (refusal instanceof CallInDoubt && !(lease.gatewayCalls.failure instanceof CallInDoubt)) lease.gatewayCalls.failure = refusal;
  if (refusal instanceof GrantLost) {
    lease.lose(refusal);
    return refusal;
  }
  if (lease.gatewayCalls.failure) return lease.gatewayCalls.failure;
  const loss = lease.loss();
  if (!loss) return refusal;
  const Kind = loss.constructor as typeof EpochError;
  return new Kind(loss.message, { ...loss.detail, gateway: refusal.detail.gateway });
}

/** Builds the error for a barrier that got no answer. `gateway` is an origin, or `mcp`. */
export function unreachable(gateway: string, cause: unknown): EpochError {
  const where = gateway === 'mcp' ? 'over MCP' : `at ${gateway}`;
  const message = `the barrier ${where} failed: ${String(cause)}; check that the gateway runs`;
  return fromGateway(gateway, 'NOT_FORWARDED', message);
}

/** Retries a barrier for up to `waitMs`. `tryOnce` returns the gateway's refusal, or undefined on success. */
export async function repeatBarrier(
  lease: Lease,
  waitMs: number,
  tryOnce: (timeoutMs: number) => Promise<EpochError | undefined>,
): Promise<void> {
  const deadline = nowMs() + waitMs;
  // Report progress, so that the wait for the predecessor's call does not count against the stall limit.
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

/** Returns `value` if it is an object, and `{}` otherwise. */
export function membersOf(value: unknown): Record<string, unknown> {
  return typeof value === 'object' && value !== null ? (value as Record<string, unknown>) : {};
}
