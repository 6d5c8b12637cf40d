// Manages the session that holds one grant, from opening the session to closing it.
//
// Because each grant has its own session, two blocks of one process queue for a scope just as two processes
// do. Closing the session cancels a wait or releases a grant, at whatever point the caller was interrupted.
//
// A resumed grant has the session of the step that acquired it, so several processes may renew one session.
// Grants that were acquired together share a session too: see `group.ts`.

import { type Certified, jwtPart } from './certificates.js';
import { nowMs } from './clock.js';
import type { Cluster } from './cluster.js';
import { EpochError, type GrantLost, ScopeHeld } from './errors.js';
import { GrantGroup } from './group.js';
import type { Handle } from './handle.js';
import { HolderKey } from './holder-key.js';
import { LeaseCell, type Loss, lossFor } from './keepalive/cell.js';
import { Keepalives, startThread } from './keepalive/index.js';
import type { Address } from './keepalive/keeper.js';
import type { Held } from './keepalive/renewal.js';
import { grantLost } from './loss.js';
import { acquireFields, FIRST_REQUEST_ID, type Granted, Opening } from './opening.js';
import type { GrantRequest } from './settings.js';
import { refusalOf, releaseAsStep, resumeCall, type Resumed, type Step, stepReplaced } from './step.js';
import type { Limits } from './transport/call.js';
import type { Answer } from './transport/try.js';
import type { Call } from './transport/pool.js';
import { durationMs } from './values.js';
import { warn } from './warn.js';

/**
 * The most times that the request to open a session is sent. If its answer is read late, the request is repeated to
 * renew the session.
 */
const OPENS_MAX = 3;
/**
 * If the cluster drops a waiting acquire from the queue, the acquire is sent again only if at least this much
 * waiting time is left.
 */
const REQUEUE_MS_MIN = 1000;
/** How long a step's end waits for its last keepalive. The time outlasts a leader election. */
const LAST_KEEPALIVE_MS = 3000;

let lastKey = 0;

export class Session implements Certified {
  /** The granted scope. Until the grant, it is the request's `scope`. */
  scope: string;
  holder = '';
  epoch = 0;
  incarnation = '';
  certificate = '';
  certifiedMs = 0;
  ttlMs: number;
  /** Set if a later step needs the session, so that `end` leaves it open. */
  isKept = false;
  key: HolderKey | undefined;
  readonly cell = new LeaseCell();
  /** Ends the session's calls when it is lost or closed. */
  readonly #over = new AbortController();
  readonly #renewalKey = ++lastKey;
  #id = '';
  #opening: Opening | undefined;
  #opened: Promise<string> | undefined;
  /** The grant that came with the last answer to the open. */
  #firstGrant: Answer<Granted> | undefined;
  /** The further grants of an acquire of several scopes, which other `Session` objects take over. */
  #otherGrants: Answer<Granted>[] = [];
  #group: GrantGroup | undefined;
  #keepalives: Keepalives | undefined;
  #loss: GrantLost | undefined;

  constructor(
    readonly cluster: Cluster,
    readonly request: GrantRequest,
    readonly step: Step | undefined,
    private readonly onLoss: () => void,
  ) {
    this.scope = request.scope;
    this.ttlMs = request.ttlMs;
    this.key = request.proof ? new HolderKey() : undefined;
  }

  get isOpen(): boolean {
    return this.#id !== '';
  }

  /**
   * Whether the session may hold the scope although the caller never got the grant: an open went unanswered,
   * or its answer came after the caller had given up.
   */
  get mayHoldUnseen(): boolean {
    return this.epoch === 0 && (this.#firstGrant !== undefined || this.#opening?.isInDoubt === true);
  }

  get path(): string {
    return `/v1/sessions/${this.#id}`;
  }

  get isRenewed(): boolean {
    return this.#keepalives !== undefined;
  }

  get wasLost(): boolean {
    return this.#loss !== undefined;
  }

  /** The run's handle, which no step changes. */
  get handle(): Handle {
    if (this.step) return this.step.handle;
    const { audience, signatures } = this.request;
    return { sessionId: this.#id, scope: this.scope, epoch: this.epoch, audience, signatures };
  }

  get address(): Address & { key: number } {
    const { id: client, pool } = this.cluster;
    return { id: this.#id, key: this.#renewalKey, client, route: pool.route, preferred: pool.preferred };
  }

  /** Acquires the scope, or resumes the grant for the step. */
  async begin(): Promise<void> {
    await (this.step ? this.#resume(this.step) : this.#acquire());
    this.cluster.certificates.add(this);
    const loss = this.loss();
    if (loss) throw loss;
  }

  async #acquire(): Promise<void> {
    const { signal } = this.#over;
    await this.#start();
    // The cluster answers again. A lapsed session of this request must not take the scope, and block it for a TTL.
    for (const path of this.request.lapsedPaths?.splice(0) ?? []) {
      this.cluster.call({ method: 'DELETE', path }).catch(() => undefined);
    }
    if (this.#firstGrant) return;
    const answer = await (this.request.allOf ? this.#acquireAll() : this.#queue());
    signal.throwIfAborted();
    this.#accept(answer);
    if (!this.request.allOf) this.reportHeld();
  }

  /** Acquires several scopes, and returns the first one's grant. */
  async #acquireAll(): Promise<Answer<Granted>> {
    const body = { session_id: this.#id, ...acquireFields(this.request, FIRST_REQUEST_ID) };
    const request = { method: 'POST', path: '/v1/acquire-many', body } as const;
    const answer = await this.cluster.call<{ grants: [Granted, ...Granted[]] }>(request, { signal: this.#over.signal });
    const [first, ...others] = answer.body.grants;
    this.#otherGrants = others.map((grant) => ({ ...answer, body: grant }));
    return { ...answer, body: first };
  }

  /** Takes over the next of the grants that `first` has acquired together with its own. */
  join(first: Session): void {
    if (!first.#group) (first.#group = new GrantGroup()).add(first);
    this.#group = first.#group;
    this.#id = first.#id;
    ({ holder: this.holder, key: this.key } = first);
    this.cell.share(first.cell);
    this.#accept(first.#otherGrants.shift() as Answer<Granted>);
    this.#keepAlive(undefined);
    this.cluster.certificates.add(this);
    this.#group.add(this);
  }

  /** Tells the keepalives which grant to check. `digest` covers all of the session's grants, if it has several. */
  reportHeld(digest?: string): void {
    const held = { scope: this.scope, epoch: this.epoch, digest };
    this.#keepalives?.order({ kind: 'hold', key: this.#renewalKey, held });
  }

  progress(): void {
    if (this.#group) this.#group.progress();
    else this.cell.advance();
  }

  /** Begins to renew a detached grant. It never opens a session or acquires. */
  async #resume(step: Step): Promise<void> {
    const { signal } = this.#over;
    this.isKept = true;
    if (this.cluster.settings.wantsThread) await startThread();
    this.#id = step.handle.sessionId;
    try {
      const { body, sentMs } = await this.#sendKeepalive({ signal });
      this.ttlMs = durationMs('ttl', body.ttl);
      this.cell.renew(sentMs, this.ttlMs);
      this.#adopt(await this.cluster.call<Resumed>(resumeCall(step, { follow: false }), { signal }));
    } catch (error) {
      throw refusalOf(step, error);
    }
    signal.throwIfAborted();
    this.holder = String(jwtPart(this.certificate, 1).sub);
    this.#keepAlive({ scope: step.handle.scope, epoch: this.epoch });
  }

  /** Moves a step to its run's current epoch. Resolves to whether it is known to go on above `endedEpoch`. */
  async follow(endedEpoch: number, deadlineMs?: number): Promise<boolean> {
    const { signal } = this.#over;
    if (!this.step || this.loss() || signal.aborted) return false;
    if (this.epoch > endedEpoch) return true;
    try {
      this.#adopt(await this.cluster.call<Resumed>(resumeCall(this.step, { follow: true }), { signal, deadlineMs }));
      return this.epoch > endedEpoch;
    } catch (error) {
      const loss = this.cell.readRefusal(error);
      if (loss) this.#lose(loss);
      return false;
    }
  }

  #adopt({ body: { grant }, sentMs }: Answer<Resumed>): void {
    if (grant.epoch > this.epoch) this.#accept({ body: grant, sentMs });
  }

  /**
   * Returns the loss, if the grant was lost before its close. It reads the clock, so the result is correct
   * even right after a SIGSTOP.
   */
  loss(): GrantLost | undefined {
    const cause = this.#keepalives && this.cell.loss(nowMs());
    if (cause) this.#lose(cause);
    return this.#loss;
  }

  /** Makes a call that the cluster serves only while the grant is current. A step repeats it after following. */
  async callAsHolder<T>(call: Call, deadlineMs?: number): Promise<T> {
    const { epoch } = this;
    const request = { ...call, body: { ...call.body, epoch, session_id: this.#id } };
    try {
      return (await this.cluster.call<T>(request, { signal: this.#over.signal, deadlineMs })).body;
    } catch (error) {
      const loss = lossFor(error);
      if (loss === 'superseded' && (await this.follow(epoch))) return this.callAsHolder(call, deadlineMs);
      if (loss) this.#lose(loss);
      throw this.loss() ?? error;
    }
  }

  async certify(): Promise<string> {
    const requestedMs = nowMs();
    const { epoch } = this;
    const certificate = await this.certifyFor([]);
    // If a step has followed meanwhile, the answer may be of the ended epoch, and the step has a fresh certificate.
    if (epoch !== this.epoch) return this.certificate;
    this.certificate = certificate;
    this.certifiedMs = requestedMs;
    return certificate;
  }

  async certifyFor(moreAudience: string[]): Promise<string> {
    const { audience, signatures } = this.request;
    const body = { scope: this.scope, audience: [...audience, ...moreAudience], signatures };
    return (await this.callAsHolder<Certified>({ method: 'POST', path: '/v1/certify', body })).certificate;
  }

  /** Stops renewing the session, and fails its calls in flight with `cause`. */
  stop(cause: GrantLost): void {
    this.#keepalives?.stop();
    this.#keepalives = undefined;
    this.cluster.certificates.delete(this);
    this.#over.abort(cause);
    this.#group?.updateDigest();
  }

  /** Stops the session, and closes it unless it is kept. It never rejects. */
  end(cause: GrantLost): Promise<void> {
    if (this.isKept) return this.#leave(cause);
    // Read the clock once more, because a stopped session no longer notices a lapse.
    this.loss();
    this.stop(cause);
    return this.#group?.leave(this) ?? this.close();
  }

  /** Sends a last keepalive, so that the whole TTL is left for the pause until the next step. */
  async #leave(cause: GrantLost): Promise<void> {
    const wasHeld = !this.loss() && this.#keepalives !== undefined;
    this.stop(cause);
    if (wasHeld) await this.#sendKeepalive({ deadlineMs: LAST_KEEPALIVE_MS }).catch(() => undefined);
  }

  #sendKeepalive(limits: Partial<Limits>): Promise<Answer<{ ttl: string }>> {
    return this.cluster.call({ method: 'POST', path: `${this.path}/keepalive` }, limits);
  }

  /** Closes a stopped session. It never rejects. */
  async close(): Promise<void> {
    this.#opening?.giveUp();
    try {
      // Wait for the open, because only its answer has the session's id.
      await this.#opened?.catch(() => undefined);
      if (this.#opening?.isInDoubt) {
        await this.#sendOpen(this.#opening, this.ttlMs).catch((error: unknown) => {
          // If an earlier answer gave a session id, still close that session, because it may hold the scope.
          if (!this.#id) throw error;
        });
      }
      if (this.step && !(await releaseAsStep(this.cluster, this.step))) return;
      if (this.#id) await this.cluster.call({ method: 'DELETE', path: this.path }, this.#releaseLimits());
    } catch (error) {
      this.#warnOfRelease(error);
    }
    // Drop the promise, because it retains the caller's async context.
    this.#opened = undefined;
  }

  /** Releases a stopped grant, and leaves the session open for its other grants. It never rejects. */
  async releaseScope(): Promise<void> {
    const body = { scope: this.scope, epoch: this.epoch, session_id: this.#id };
    try {
      await this.cluster.call({ method: 'POST', path: '/v1/release', body }, this.#releaseLimits());
    } catch (error) {
      if (!lossFor(error)) this.#warnOfRelease(error);
    }
  }

  /** Unless the grant is lost, a release retries for a whole TTL: an unanswered call may just have renewed it. */
  #releaseLimits(): Partial<Limits> {
    return { deadlineMs: this.wasLost ? this.cell.endMs - nowMs() : this.ttlMs };
  }

  #warnOfRelease(error: unknown): void {
    if (this.wasLost || this.epoch === 0) return;
    const end = this.#group ? 'the grants that were acquired with it have ended' : 'its TTL ends';
    warn(`${JSON.stringify(this.scope)} may stay held until ${end}: ${String(error)}`);
  }

  async #start(): Promise<void> {
    const { signal } = this.#over;
    if (this.cluster.settings.wantsThread) await startThread();
    signal.throwIfAborted();
    this.#opened = this.cluster.holder.use((holder) => this.#open(holder));
    this.holder = await this.#opened;
    signal.throwIfAborted();
    this.#keepAlive(this.#firstGrant && this.#accept(this.#firstGrant));
  }

  async #open(holder: string): Promise<void> {
    const { ttlMs } = this.request;
    this.#over.signal.throwIfAborted();
    const identity = { holder, holder_key: this.key?.thumbprint };
    const opening = new Opening(this.cluster, this.request, identity);
    this.#opening = opening;
    for (let count = 0; count < OPENS_MAX && this.cell.endMs - nowMs() < ttlMs / 2; count++) {
      await this.#sendOpen(opening);
    }
  }

  async #sendOpen(opening: Opening, deadlineMs?: number): Promise<void> {
    const { body, sentMs } = await opening.send(deadlineMs);
    this.#id = body.session_id;
    this.#firstGrant = body.grant ? { body: body.grant, sentMs } : undefined;
    this.cell.renew(sentMs, this.ttlMs);
  }

  /**
   * Waits for the scope. If the cluster ends the wait early, or releases its grant as unclaimed, this method queues
   * again. The cluster does both when the request has not been repeated for 10 s.
   */
  async #queue(): Promise<Answer<Granted>> {
    const { signal } = this.#over;
    let waitMs = this.request.waitMs - (this.request.waitedMs ?? 0);
    const endMs = nowMs() + waitMs;
    for (let requestId = FIRST_REQUEST_ID; ; requestId++) {
      const body = { session_id: this.#id, ...acquireFields(this.request, requestId) };
      try {
        return await this.cluster.call<Granted>({ method: 'POST', path: '/v1/acquire', body }, { waitMs, signal });
      } catch (error) {
        const reason = error instanceof EpochError && waitMs > 0 ? error.reason : undefined;
        if (reason !== 'WAIT_EXPIRED' && reason !== 'EPOCH_SUPERSEDED') throw error;
        waitMs = endMs - nowMs();
        if (waitMs >= REQUEUE_MS_MIN) continue;
        throw reason === 'WAIT_EXPIRED' ? error : new ScopeHeld('the wait has timed out', { reason: 'WAIT_EXPIRED' });
      }
    }
  }

  #accept({ body, sentMs }: Answer<Granted>): Held {
    ({ scope: this.scope, epoch: this.epoch, incarnation: this.incarnation, certificate: this.certificate } = body);
    this.certifiedMs = sentMs;
    // Report progress, so that the stall limit counts from the moment of the grant.
    this.cell.advance();
    return { scope: this.scope, epoch: this.epoch };
  }

  #keepAlive(held: Held | undefined): void {
    const { settings } = this.cluster;
    const { request, step } = this;
    const follow = step && resumeCall(step, { follow: true });
    const terms = { ttlMs: this.ttlMs, cell: this.cell.buffer, held, follow };
    // Grants that share a session never wait, and their counters of progress must stay equal.
    const waitEndMs = request.allOf ? 0 : nowMs() + request.waitMs + settings.deadlineMs;
    this.#keepalives = new Keepalives(this.#renewalKey, settings.wantsThread, settings.fetch, () => this.#heed());
    this.#keepalives.order({ kind: 'track', ...this.address, waitEndMs, ...terms });
  }

  /** Reads what the keepalives have found: a loss, or a step's next epoch. After a failure, a refusal follows again. */
  #heed(): void {
    if (!this.loss() && this.cell.epoch > this.epoch) void this.follow(this.epoch);
  }

  #lose(loss: Loss): void {
    if (!this.#keepalives) return;
    const held = { scope: this.scope, epoch: this.epoch };
    const error =
      loss === 'replaced'
        ? stepReplaced(this.step as Step, this.cell.replacedBy)
        : grantLost(held, loss, { hasThread: this.#keepalives.isInThread });
    this.#loss = error;
    this.stop(error);
    this.onLoss();
  }
}
