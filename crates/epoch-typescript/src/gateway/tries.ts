// Signs each try of a call or a barrier, and decides what follows a refusal.

import { taskIntent } from '../attempts/task.js';
import { after, nowMs, pause } from '../clock.js';
import { CallInDoubt, CallInFlight, type EpochError, fromGateway, GrantLost, IntentReused } from '../errors.js';
import { upgradeStep } from '../errors.js';
import type { Lease } from '../lease.js';

/** How long to wait for an earlier call: a route's default `timeout`, plus time for the gateway to record the call. */
export const WAIT_MS = 65_000;
const PAUSE_MS = 250;
/** The shortest time-out of one try at a barrier. It is longer than the gateway's default `wait`. */
const TRY_MS_MIN = 5000;
/** The end of each refusal that only a name for the write can overcome. */
export const NAME_EACH_WRITE = upgradeStep('Name each write through a gateway');

/** What a try tells the gateway. The sender prefixes each name with `Epoch-` or `epochd/`. */
export type Fields = Record<string, string | number | boolean>;

/** The tries of one call. For `waitMs`, they outlast an earlier call that is in flight. */
export class Tries {
  readonly lease: Lease;
  protected readonly deadline: number;
  #sentEpoch = 0;

  constructor(lease: Lease, waitMs: number) {
    this.lease = lease;
    this.deadline = nowMs() + waitMs;
  }

  get mayWrite(): boolean {
    return !this.lease.loss() && !this.lease.gatewayCalls.failure;
  }

  /** Returns the fields of the next try. */
  fields(method: string, url: string): Fields {
    this.#sentEpoch = this.lease.epoch;
    const certificate = this.lease.certificate();
    const fields: Fields = { certificate };
    const proof = this.lease.proof(method, url, certificate);
    if (proof) fields.proof = proof;
    // The gateway gives an unnamed write the step's name, and refuses it under another task.
    const { task, isStep, hasUnstableTask } = this.lease;
    if (task !== undefined) fields[isStep && !hasUnstableTask ? 'step' : 'task'] = taskIntent(task, '');
    // The call is still sent, because only the gateway knows whether it is a write, and whether its intent took
    // effect earlier. But a gateway that has not seen the successor yet would forward a write. An expected revision
    // that no scope can reach forces a refusal.
    if (!this.mayWrite) fields['expected-revision'] = Number.MAX_SAFE_INTEGER;
    return fields;
  }

  /** Resolves when the next try may be sent. Throws if `refusal` is final. */
  async overcome(refusal: EpochError): Promise<void> {
    // A step's epoch also ends when a step beside it is retried. The cluster knows which.
    const mayFollow = refusal.reason === 'EPOCH_SUPERSEDED' && this.lease.isStep && this.mayWrite;
    if (mayFollow && (await this.lease.follow(this.#sentEpoch))) return;
    const error = this.errorFor(refusal);
    if (error !== refusal || !this.awaits(error) || nowMs() >= this.deadline) throw error;
    await pause(PAUSE_MS);
  }

  protected awaits(refusal: EpochError): boolean {
    return refusal instanceof CallInFlight;
  }

  /**
   * Records a refusal on the lease, and returns the error to throw. The block's earlier failure, or else its loss,
   * takes the place of an ordinary refusal.
   */
  protected errorFor(refusal: EpochError): EpochError {
    const calls = this.lease.gatewayCalls;
    if (refusal instanceof GrantLost) {
      this.lease.lose(refusal);
      return refusal;
    }
    if (refusal instanceof CallInDoubt) {
      // The first doubt replaces any other failure, because it may need an operator.
      if (!(calls.failure instanceof CallInDoubt)) calls.failure = refusal;
      return refusal;
    }
    if (calls.failure) return calls.failure;
    const loss = this.lease.loss();
    if (loss) {
      const Kind = loss.constructor as typeof EpochError;
      return new Kind(loss.message, { ...loss.detail, gateway: refusal.detail.gateway });
    }
    if (lacksName(refusal)) calls.failure = refusal;
    return refusal;
  }
}

/** The tries of a barrier, which also outlast a gateway that cannot serve. */
export class BarrierTries extends Tries {
  /** Repeats `tryOnce`, which returns the gateway's refusal, or undefined on success. */
  async repeat(tryOnce: (timeoutMs: number) => Promise<EpochError | undefined>): Promise<void> {
    const { lease } = this;
    // Report progress, so that the wait for the predecessor's call does not count against the stall limit.
    let stopProgress = after(PAUSE_MS, function report() {
      lease.progress();
      stopProgress = after(PAUSE_MS, report);
    });
    try {
      for (;;) {
        const refusal = await tryOnce(Math.ceil(Math.max(this.deadline - nowMs(), TRY_MS_MIN)));
        if (!refusal) return;
        await this.overcome(refusal);
      }
    } finally {
      stopProgress();
    }
  }

  protected override awaits(refusal: EpochError): boolean {
    return refusal.retryable;
  }
}

/** Builds the error for a barrier that got no answer. `gateway` is an origin, or `mcp`. */
export function unreachable(gateway: string, cause: unknown): EpochError {
  const where = gateway === 'mcp' ? 'over MCP' : `at ${gateway}`;
  const message = `the barrier ${where} failed: ${String(cause)}; check that the gateway runs`;
  return fromGateway(gateway, 'NOT_FORWARDED', message);
}

function lacksName(refusal: EpochError): boolean {
  const isSecondOfStep = refusal instanceof IntentReused && refusal.message.includes(NAME_EACH_WRITE);
  return isSecondOfStep || refusal.reason === 'INTENT_REQUIRED';
}
