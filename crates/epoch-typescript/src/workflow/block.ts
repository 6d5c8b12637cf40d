// One block of `withWorkflowGrant`: its turn within the run, its steps, and the activities that it runs itself.

import {
  ActivityCancellationType,
  type ActivityOptions,
  AsyncLocalStorage,
  CancellationScope,
  condition,
  log,
  scheduleActivity,
  workflowInfo,
} from '@temporalio/workflow';
import { Positions } from './positions.js';
import { ACQUIRE, FENCE, type Issued, RELEASE, RENEW, renewalQueue, type StepGrant, type Terms } from './wire.js';

/** For an unset limit, Temporal would take its namespace's default. */
const ATTEMPTS_MAX = 2 ** 31 - 1;
const RETRY = { maximumInterval: '10s', maximumAttempts: ATTEMPTS_MAX } as const;
/** How long one attempt to release or to fence may take, and so how long a dead worker delays that. */
const CALL_MS = 20_000;
/** A renewal's time-out is an eighth of the TTL, but at least this, and at most `CALL_MS`. */
const RENEWAL_MS_MIN = 1000;
/**
 * The options of an activity that may wait for the scope or for a barrier. One attempt waits for at most 24 h. The
 * heartbeat's time-out is how long a dead worker delays the run.
 */
const WAITING: ActivityOptions = {
  startToCloseTimeout: '25h',
  heartbeatTimeout: '20s',
  retry: RETRY,
  cancellationType: ActivityCancellationType.TRY_CANCEL,
};

// Temporal evaluates this module once for each run, so its variables belong to one run.

/** The blocks that enclose the calling code, outermost first. */
export const enclosing = new AsyncLocalStorage<readonly Block[]>();
/** The block whose turn it is for each scope. The turn lasts until the release has ended. */
const turns = new Map<string, Block>();
let isRunEnding = false;
let renewalCount = 0;

/** Releases the scopes of blocks that are still open when the workflow's function ends. */
export async function releaseOpenBlocks(): Promise<void> {
  isRunEnding = true;
  await Promise.all([...turns.values()].map((block) => block.release()));
}

export function hasOpenBlocks(): boolean {
  return turns.size > 0;
}

export class Block {
  /** The result of the acquire. A block encloses no code before it has one. */
  #issued: Issued = { run_id: '' };
  readonly #positions = new Positions();
  #isFencing = false;
  #renewals: CancellationScope | undefined;
  #released: Promise<void> | undefined;

  constructor(
    readonly terms: Terms,
    private readonly taskQueue: string | undefined,
  ) {}

  get hasEnded(): boolean {
    return this.#released !== undefined;
  }

  get isFromOldWorker(): boolean {
    return this.#issued.run_handle === undefined;
  }

  /** Waits for the run's other blocks of the scope. They share a task, so this block's acquire would replace theirs. */
  async takeTurn(): Promise<void> {
    const isFree = () => !turns.has(this.terms.scope) && !isRunEnding;
    // All waiting blocks wake at once, so each must check again.
    while (!isFree()) await condition(isFree);
    turns.set(this.terms.scope, this);
  }

  async acquire(): Promise<void> {
    this.#issued = await this.#call<Issued>(ACQUIRE, [this.terms], WAITING);
    // The run's end may have begun to release the scope during the acquire.
    if (this.hasEnded || this.isFromOldWorker) return;
    // A cancelled workflow may clean up in the block, so the renewals go on.
    CancellationScope.nonCancellable(() => this.#renew()).catch(() => undefined);
  }

  beginStep(): StepGrant {
    return { scope: this.terms.scope, position: this.#positions.begin(Date.now()), ...this.#issued };
  }

  succeedStep({ position }: StepGrant, { isLocal }: { isLocal: boolean }): void {
    this.#positions.succeed(position, { isLocal });
    if (isLocal) this.#startFence();
  }

  /** `runId` is the new run's, if the step has failed because the workflow was reset. */
  giveUpStep({ position }: StepGrant, runId: string | undefined): void {
    this.#positions.giveUp(position);
    if (runId !== undefined && runId !== this.#issued.run_id) {
      this.#issued.run_id = runId;
      this.#positions.reset();
    }
    this.#startFence();
  }

  /** Releases the scope once, even in a cancelled workflow. It never rejects. */
  release(): Promise<void> {
    const { scope, ttl_ms: ttlMs } = this.terms;
    return (this.#released ??= CancellationScope.nonCancellable(async () => {
      this.#renewals?.cancel();
      try {
        // After the TTL, the grant has expired by itself.
        const options = { scheduleToCloseTimeout: ttlMs, startToCloseTimeout: CALL_MS, retry: RETRY };
        await this.#call(RELEASE, [{ scope, handle: this.#issued.run_handle ?? null }], options);
      } catch (error) {
        log.warn(`epochd: ${JSON.stringify(scope)} was not released, and is held until its TTL ends`, { error });
      }
      turns.delete(scope);
    }));
  }

  async #renew(): Promise<void> {
    const { scope, ttl_ms: ttlMs } = this.terms;
    const options: ActivityOptions = {
      // A default id is a small number, which the workflow may give to an activity of its own.
      activityId: `${RENEW}/${++renewalCount}`,
      taskQueue: renewalQueue(this.taskQueue ?? workflowInfo().taskQueue),
      // Several renewals in a row can fail, or be lost with their workers, within the TTL.
      startToCloseTimeout: Math.min(Math.max(Math.floor(ttlMs / 8), RENEWAL_MS_MIN), CALL_MS),
      retry: { initialInterval: Math.floor(ttlMs / 16), backoffCoefficient: 1, maximumAttempts: ATTEMPTS_MAX },
      cancellationType: ActivityCancellationType.TRY_CANCEL,
    };
    const renewal = { handle: this.#issued.run_handle, ttl_ms: ttlMs };
    this.#renewals = new CancellationScope();
    const renewing = this.#renewals.run(() => scheduleActivity(RENEW, [renewal], options));
    const cause = await renewing.then(() => 'it has expired or was revoked', String);
    if (!this.hasEnded) log.warn(`epochd: ${JSON.stringify(scope)} is no longer renewed: ${cause}`);
  }

  #needsFence(): boolean {
    return this.#positions.needsFence && !this.hasEnded && !this.isFromOldWorker;
  }

  #startFence(): void {
    if (this.#isFencing || !this.#needsFence()) return;
    void enclosing.run([this], () => CancellationScope.nonCancellable(() => this.#fence()));
  }

  /** Runs empty steps, because the next real step may be far off. */
  async #fence(): Promise<void> {
    this.#isFencing = true;
    try {
      while (this.#needsFence()) await this.#call(FENCE, [], { startToCloseTimeout: CALL_MS, retry: RETRY });
    } catch {
      // An empty step fails only for a cause that the block's other steps report too.
    }
    this.#isFencing = false;
  }

  #call<T>(type: string, args: unknown[], options: ActivityOptions): Promise<T> {
    return scheduleActivity<T>(type, args, { ...options, taskQueue: this.taskQueue });
  }
}
