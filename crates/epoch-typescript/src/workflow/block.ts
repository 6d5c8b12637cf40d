// One block of `withWorkflowGrant`: its turn within the run, and the activities that acquire and release its scope.

import {
  ActivityCancellationType,
  type ActivityOptions,
  AsyncLocalStorage,
  CancellationScope,
  condition,
  isCancellation,
  log,
  scheduleActivity,
} from '@temporalio/workflow';
import { ACQUIRE, type Issued, REISSUE, type Reissue, RELEASE, type Release, type Terms } from './wire.js';

const RETRY = { maximumInterval: '10s' } as const;
/** How long one attempt to release may take, and so how long a dead worker delays the release. */
const RELEASE_MS = 20_000;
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

/** Releases the scopes of blocks that are still open when the workflow's function ends. */
export async function releaseOpenBlocks(): Promise<void> {
  isRunEnding = true;
  await Promise.all([...turns.values()].map((block) => block.release()));
}

export function hasOpenBlocks(): boolean {
  return turns.size > 0;
}

export class Block {
  /** The grant's newest handle. It is undefined until the scope is acquired. */
  issued: Issued | undefined;
  #reissued: Promise<void> | undefined;
  #released: Promise<void> | undefined;

  constructor(
    readonly terms: Terms,
    private readonly taskQueue: string | undefined,
  ) {}

  get hasEnded(): boolean {
    return this.#released !== undefined;
  }

  /** Waits for the run's other blocks of the scope. They share a task, so this block's acquire would replace theirs. */
  async takeTurn(): Promise<void> {
    const isFree = () => !turns.has(this.terms.scope) && !isRunEnding;
    // All waiting blocks wake at once, so each must check again.
    while (!isFree()) await condition(isFree);
    turns.set(this.terms.scope, this);
  }

  async acquire(): Promise<void> {
    this.issued = await this.#call<Issued>(ACQUIRE, this.terms, WAITING);
  }

  /** Replaces a handle from before the workflow's reset. Parallel steps share one reissue. */
  async reissue(stale: Issued): Promise<void> {
    while (this.issued === stale) {
      const isOwn = !this.#reissued;
      this.#reissued ??= this.#call<Issued>(REISSUE, { ...this.terms, handle: stale.handle }, WAITING)
        .then((issued) => void (this.issued = issued))
        .finally(() => (this.#reissued = undefined));
      try {
        await this.#reissued;
      } catch (error) {
        // Another step's cancellation must not cancel this step.
        if (isOwn || !isCancellation(error)) throw error;
      }
    }
  }

  /** Releases the scope once, even in a cancelled workflow. It never rejects. */
  release(): Promise<void> {
    const { scope, ttl_ms: ttlMs } = this.terms;
    return (this.#released ??= CancellationScope.nonCancellable(async () => {
      try {
        // After the TTL, the grant has expired by itself.
        const options = { scheduleToCloseTimeout: ttlMs, startToCloseTimeout: RELEASE_MS, retry: RETRY };
        await this.#call(RELEASE, { scope, handle: this.issued?.handle ?? null }, options);
      } catch (error) {
        log.warn(`epochd: ${JSON.stringify(scope)} was not released, and is held until its TTL ends`, { error });
      }
      turns.delete(scope);
    }));
  }

  #call<T>(type: string, argument: Terms | Reissue | Release, options: ActivityOptions): Promise<T> {
    return scheduleActivity<T>(type, [argument], { ...options, taskQueue: this.taskQueue });
  }
}
