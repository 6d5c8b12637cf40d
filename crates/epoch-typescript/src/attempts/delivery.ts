// What this process knows of one attempt, across all its grants.

import type { Cluster } from '../cluster.js';
import { AttemptReplaced, EpochError, GrantLost } from '../errors.js';
import { highestAttempt, replacementOf } from './replacement.js';
import { describeAttempt, type TaskAttempt } from './task.js';

export class Delivery {
  /** That of the job's function. An attempt that is only given in options has none, and stays `running`. */
  state: 'running' | 'returned' | 'failed' = 'running';
  /** The higher attempt that one of the grants has met, even if the job has swallowed the error. */
  #replacedBy: number | undefined;
  /** Those that were asked for a grant. */
  readonly #clusters = new Set<Cluster>();
  /** The grants that were handed out, and whose blocks have not ended. */
  readonly holds = new Set<{ abandon(): void }>();

  constructor(readonly attempt: TaskAttempt) {}

  /** The job system is about to get an outcome, which a later write would contradict. */
  end(state: 'returned' | 'failed'): void {
    this.state = state;
    for (const hold of this.holds) hold.abandon();
  }

  use(cluster: Cluster): void {
    this.#clusters.add(cluster);
  }

  /**
   * The error for a grant after the attempt has failed. A time-out by `Promise.race` leaves the work
   * running. A grant for that work could follow the retry's, and overwrite its result.
   */
  refusal(cluster: Cluster): Promise<unknown> {
    const message =
      `${describeAttempt(this.attempt)} has failed, so the work that it started gets no more grants; ` +
      'if this is another job, run it in withAttempt(undefined, ...), or with an attempt of its own';
    return this.explain(cluster, new GrantLost(message, { ...this.attempt }));
  }

  /** Turns a loss into `AttemptReplaced`, if there is a higher attempt. Without an answer, it stays as it is. */
  async explain(cluster: Cluster, error: unknown): Promise<unknown> {
    if (!(error instanceof EpochError)) return error;
    if (error instanceof AttemptReplaced) {
      if (this.#isOwn(error)) this.#replacedBy = error.replacedBy;
      return error;
    }
    const isLoss = error.reason === 'SESSION_EXPIRED' || error instanceof GrantLost;
    // These two need an operator, whatever has become of the attempt.
    if (!isLoss || error.reason === 'EPOCH_FORKED' || error.reason === 'INCARNATION_VOID') return error;
    await this.#ask(cluster).catch(() => undefined);
    return this.knownReplacement(error) ?? error;
  }

  /** Asks each cluster that the attempt has used. Throws if none knows a higher attempt, and one does not answer. */
  async refresh(): Promise<void> {
    const answers = await Promise.allSettled([...this.#clusters].map((cluster) => this.#ask(cluster)));
    const failure = answers.find((answer) => answer.status === 'rejected');
    if (failure && this.#replacedBy === undefined) throw failure.reason;
  }

  /** It makes no call. `cause` is the error that the work has ended with. */
  knownReplacement(cause?: unknown): AttemptReplaced | undefined {
    if (this.#replacedBy === undefined) return undefined;
    if (cause instanceof AttemptReplaced && this.#isOwn(cause)) return cause;
    return replacementOf(this.attempt, this.#replacedBy, cause);
  }

  /** The result of the job's function, unless the attempt is known to be replaced. */
  conclude<T>(outcome: PromiseSettledResult<T>): T {
    if (outcome.status === 'rejected') throw this.knownReplacement(outcome.reason) ?? outcome.reason;
    const replacement = this.knownReplacement();
    if (!replacement) return outcome.value;
    this.state = 'failed';
    throw replacement;
  }

  async #ask(cluster: Cluster): Promise<void> {
    if (this.#replacedBy !== undefined) return;
    const highest = await highestAttempt(cluster, this.attempt.task);
    if (highest > this.attempt.attempt) this.#replacedBy = highest;
  }

  #isOwn({ detail }: AttemptReplaced): boolean {
    return detail.task === this.attempt.task && detail.attempt === this.attempt.attempt;
  }
}
