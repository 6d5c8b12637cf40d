// Tracks what this process knows about one attempt of a job, across all of the attempt's grants.

import type { Cluster } from '../cluster.js';
import { AttemptReplaced, EpochError, GrantLost } from '../errors.js';
import { highestAttempt, replacementOf } from './replacement.js';
import { describeAttempt, type TaskAttempt } from './task.js';

/** The job system's limit on an attempt. */
export interface Deadline {
  /** Aborts with a `GrantLost` when the attempt is given up. Each read of the signal checks the clock. */
  readonly signal: AbortSignal;
}

export class Delivery {
  /**
   * The state of the job's function. An attempt that is only named in options has no function, and stays `running`.
   */
  state: 'running' | 'returned' | 'failed' = 'running';
  #hasResumed = false;
  /** A higher attempt that a grant has discovered. It is kept even if the job swallows the error. */
  #replaced: { task: string; by: number } | undefined;
  /** The clusters from which this attempt has requested a grant. */
  readonly #clusters = new Set<Cluster>();
  /** The task names under which this attempt has requested a grant. */
  readonly #tasks = new Set<string>();
  /** The grants that were handed out, and whose blocks have not ended. */
  readonly holds = new Set<{ abandon(): void }>();

  constructor(
    readonly attempt: TaskAttempt,
    readonly deadline?: Deadline,
  ) {}

  /** Whether the attempt has requested or resumed a grant. */
  get isUsed(): boolean {
    return this.#clusters.size > 0 || this.#hasResumed;
  }

  // The next three methods exist only if another job may have the same task name. See `bullmq/ambiguous.ts`.

  /** Returns the attempt that a session for `scope` names to the cluster. Intents still derive from `attempt`. */
  attemptFor?(scope: string): TaskAttempt;
  /** Runs before each of the attempt's sessions is opened. */
  beforeOpen?(cluster: Cluster): Promise<void>;
  /** Records that a guard replayed a write, or that the write may have taken effect. */
  recordWrite?(scope: string, intent: string, isReplayed: boolean): void;

  /** Ends the attempt and abandons its grants, so that no later write contradicts the job's reported outcome. */
  end(state: 'returned' | 'failed'): void {
    this.state = state;
    for (const hold of this.holds) hold.abandon();
  }

  /** Records that the attempt opens a session for `scope`. */
  use(cluster: Cluster, scope: string): void {
    this.#clusters.add(cluster);
    this.#tasks.add((this.attemptFor?.(scope) ?? this.attempt).task);
  }

  /** Records that the attempt resumes a grant. The cluster orders a step's attempts without their task. */
  resume(): void {
    this.#hasResumed = true;
  }

  /** Records that a step which has this attempt's number was replaced by a higher attempt. */
  replaceStep(by: number): void {
    this.#replaced ??= { task: this.attempt.task, by };
  }

  /**
   * Returns the error for a grant that is requested after the attempt has failed. A time-out by
   * `Promise.race` leaves the work running, and that work could acquire the scope after the retry and
   * overwrite its result.
   */
  refusal(cluster: Cluster): Promise<unknown> {
    if (this.deadline?.signal.aborted) return this.explain(cluster, this.deadline.signal.reason);
    const message =
      `${describeAttempt(this.attempt)} has failed, so the work that it started gets no more grants; ` +
      'if this is another job, run it in withAttempt(undefined, ...), or with an attempt of its own';
    return this.explain(cluster, new GrantLost(message, { ...this.attempt }));
  }

  /**
   * Turns a loss into `AttemptReplaced` if there is a higher attempt. If the cluster does not answer, the
   * error is returned unchanged.
   */
  async explain(cluster: Cluster, error: unknown): Promise<unknown> {
    if (!(error instanceof EpochError)) return error;
    if (error instanceof AttemptReplaced) {
      if (this.#isOwn(error)) this.#replaced = { task: String(error.detail.task), by: Number(error.replacedBy) };
      return error;
    }
    const isLoss = error.reason === 'SESSION_EXPIRED' || error instanceof GrantLost;
    // A forked epoch or a restored cluster needs an operator's attention, so do not replace those errors with
    // `AttemptReplaced`.
    if (!isLoss || error.reason === 'EPOCH_FORKED' || error.reason === 'INCARNATION_VOID') return error;
    await this.#ask(cluster).catch(() => undefined);
    return this.knownReplacement(error) ?? error;
  }

  /**
   * Checks every cluster that the attempt has used for a higher attempt. Throws if no higher attempt was
   * found and a cluster did not answer.
   */
  async refresh(): Promise<void> {
    const answers = await Promise.allSettled([...this.#clusters].map((cluster) => this.#ask(cluster)));
    const failure = answers.find((answer) => answer.status === 'rejected');
    if (failure && !this.#replaced) throw failure.reason;
  }

  /**
   * Returns `AttemptReplaced` if a higher attempt is already known, without calling the cluster. `cause` is
   * the error with which the work ended.
   */
  knownReplacement(cause?: unknown): AttemptReplaced | undefined {
    if (!this.#replaced) return undefined;
    if (cause instanceof AttemptReplaced && this.#isOwn(cause)) return cause;
    return replacementOf({ ...this.attempt, task: this.#replaced.task }, this.#replaced.by, cause);
  }

  /** Returns the job's result or throws its error. If a higher attempt is known, throws `AttemptReplaced` instead. */
  conclude<T>(outcome: PromiseSettledResult<T>): T {
    if (outcome.status === 'rejected') throw this.knownReplacement(outcome.reason) ?? outcome.reason;
    const replacement = this.knownReplacement();
    if (!replacement) return outcome.value;
    this.state = 'failed';
    throw replacement;
  }

  async #ask(cluster: Cluster): Promise<void> {
    for (const task of this.#tasksInUse()) {
      if (this.#replaced) return;
      const highest = await highestAttempt(cluster, task);
      if (highest > this.attempt.attempt) this.#replaced = { task, by: highest };
    }
  }

  #isOwn({ detail }: AttemptReplaced): boolean {
    return this.#tasksInUse().includes(String(detail.task)) && detail.attempt === this.attempt.attempt;
  }

  #tasksInUse(): string[] {
    return this.#tasks.size > 0 ? [...this.#tasks] : [this.attempt.task];
  }
}
