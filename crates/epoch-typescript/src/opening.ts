// Makes the call that opens a session. The same call also acquires the scope if the scope is free.

import { randomUUID } from 'node:crypto';
import { replacementOf } from './attempts/replacement.js';
import { wallMs } from './clock.js';
import type { Cluster } from './cluster.js';
import { EpochError, Unavailable } from './errors.js';
import type { GrantRequest } from './settings.js';
import type { Answer } from './transport/try.js';

/**
 * The request id of the acquire within an open. If the open returns no grant, the next acquire must reuse
 * this id, because the cluster may have made the grant anyway.
 */
export const FIRST_REQUEST_ID = 1;

export interface Granted {
  scope: string;
  epoch: number;
  incarnation: string;
  certificate: string;
}

export interface Opened {
  session_id: string;
  grant?: Granted | null;
}

/** Returns the fields that a separate acquire and an acquire within an open have in common. */
export function acquireFields(request: GrantRequest, id: number) {
  const { scope, anyOf, allOf, lockDelayMs, metadata, audience, signatures } = request;
  const wanted = allOf ? { scopes: allOf } : anyOf ? { any_of: anyOf.wire } : { scope };
  return { ...wanted, request_id: id, lock_delay: `${lockDelayMs}ms`, metadata, audience, signatures };
}

/**
 * One request to open a session. It may be sent many times, but it never has more than one session at a time, and
 * it gets at most one grant.
 */
export class Opening {
  readonly #body: { acquire: object | undefined };
  #doubts = { count: 0 };
  /** Whether an unanswered try may have included the acquire. */
  #mayAcquire = false;

  constructor(
    private readonly cluster: Cluster,
    private readonly request: GrantRequest,
    holder: { holder: string; holder_key: string | undefined },
  ) {
    const { ttlMs, stallLimitMs, attempt } = request;
    const first = { ...acquireFields(request, FIRST_REQUEST_ID), first_sent_ms: wallMs() };
    // An open can acquire only one scope.
    const acquire = request.allOf ? undefined : first;
    const terms = { ttl: `${ttlMs}ms`, open_id: randomUUID(), stall_limit: stallLimitMs && `${stallLimitMs}ms` };
    const forgetting = request.forgetsAttempt ? { forget_attempt: true } : {};
    this.#body = { ...holder, ...terms, ...attempt, ...forgetting, acquire };
  }

  /** Whether the cluster may have made a grant in a session whose id this client has not received. */
  get isInDoubt(): boolean {
    return this.#mayAcquire && this.#doubts.count > 0;
  }

  /** Sends the request. Sending it again renews the session, and returns the same grant. */
  async send(deadlineMs?: number): Promise<Answer<Opened>> {
    const { cluster } = this;
    const { attempt } = this.request;
    this.#mayAcquire = this.isInDoubt || this.#body.acquire !== undefined;
    try {
      const request = { method: 'POST', path: '/v1/sessions', body: this.#body, doubts: this.#doubts } as const;
      const answer = await cluster.call<Opened>(request, { deadlineMs });
      // Reset the count of unanswered tries. Any try that is still in flight refers to the session in this
      // answer, so it is not in doubt.
      this.#doubts = { count: 0 };
      if (typeof answer.body.session_id === 'string') return answer;
    } catch (error) {
      if (!attempt || !(error instanceof EpochError) || error.reason !== 'ATTEMPT_REPLACED') throw error;
      throw replacementOf(attempt, Number(error.detail.attempt));
    }
    throw new Unavailable("the answer is not an epochd node's; check that the endpoints are client addresses");
  }

  /**
   * Called when the caller has given up. Removes the acquire from later repeats of the request, unless an earlier
   * try may have included it and got no answer. In that case the acquire is kept: the cluster runs it only once,
   * so repeating it now stops a delayed copy from acquiring the scope after the session is closed.
   */
  giveUp(): void {
    if (!this.isInDoubt) this.#body.acquire = undefined;
  }
}
