// A delivery of a job whose task name another job may have too.
//
// With one Redis database for each tenant, jobs that are added together have equal ids and timestamps, and often
// equal data. Nothing public in a job identifies its Redis, and a sandboxed job has no connection at all. What
// does differ between tenants is the scope. So the cluster gets one task for each scope.
//
// Intents keep deriving from the job's plain name, because guards have stored them, and earlier versions of the
// package compute them. An intent is unique only within its scope. So two such jobs can still meet if they write
// in one scope, and then a replay must not pass in silence.

import { randomUUID } from 'node:crypto';
import { Delivery } from '../attempts/delivery.js';
import { describeAttempt, type TaskAttempt, taskIntent, taskName } from '../attempts/task.js';
import type { Cluster } from '../cluster.js';
import { EpochError, Unavailable } from '../errors.js';
import { warn } from '../warn.js';

const ADVICE =
  'If a job in another Redis database has the same id and timestamp, the write is missing: add this job again, ' +
  'and give each job a random jobId. If no such job can exist, pass { uniqueIds: true } to fenceJobs';

export class AmbiguousDelivery extends Delivery {
  readonly #intentPrefix = taskIntent(this.attempt.task, '');
  /** The task's intents that this delivery has used. An entry is `isOwn` if the delivery itself may have written. */
  readonly #writes = new Map<string, { scope: string; isOwn: boolean }>();
  /** The clusters in which the lower attempts of the plain name have been ended. */
  readonly #cleared = new Set<Cluster>();

  /** `explainsReplays` says whether an earlier delivery of this job is the likely author of a replayed write. */
  constructor(
    attempt: TaskAttempt,
    private readonly explainsReplays: boolean,
  ) {
    super(attempt);
  }

  override attemptFor(scope: string): TaskAttempt {
    return { ...this.attempt, task: `${this.attempt.task}/${taskName(scope)}` };
  }

  /**
   * Ends the lower attempts that run under the job's plain name: those of a worker with `uniqueIds`, or with an
   * earlier version of the package. An empty session does that.
   */
  override async beforeOpen(cluster: Cluster): Promise<void> {
    if (this.attempt.attempt === 1 || this.#cleared.has(cluster)) return;
    try {
      await cluster.holder.use(async (holder) => {
        const body = { holder, ttl: `${cluster.settings.ttlMs}ms`, open_id: randomUUID(), ...this.attempt };
        const opened = await cluster.call<{ session_id: string }>({ method: 'POST', path: '/v1/sessions', body });
        await cluster.call({ method: 'DELETE', path: `/v1/sessions/${opened.body.session_id}` });
      });
    } catch (error) {
      // A higher attempt under the plain name may be another tenant's, so it refuses nothing. The grant's own
      // session gets any other refusal too, and explains it.
      if (error instanceof Unavailable || !(error instanceof EpochError)) throw error;
    }
    this.#cleared.add(cluster);
  }

  override recordWrite(scope: string, intent: string, isReplayed: boolean): void {
    if (!intent.startsWith(this.#intentPrefix)) return;
    const key = JSON.stringify([scope, intent]);
    if (!isReplayed || !this.#writes.has(key)) this.#writes.set(key, { scope, isOwn: !isReplayed });
  }

  /** Also warns of a replayed write, and fails the job if its earlier deliveries do not explain the replay. */
  override conclude<T>(outcome: PromiseSettledResult<T>): T {
    const replayed = [...this.#writes.values()].find(({ isOwn }) => !isOwn);
    if (!replayed || this.knownReplacement()) return super.conclude(outcome);
    const skipped = `${describeAttempt(this.attempt)} skipped a write in ${JSON.stringify(replayed.scope)} as a replay`;
    if (this.explainsReplays) {
      warn(`${skipped}, probably of an earlier attempt's write. ${ADVICE}`);
      return super.conclude(outcome);
    }
    const message =
      `${skipped}, which no earlier delivery of the job explains. ` +
      `If Redis was restored, the write was made before that: retry the job. ${ADVICE}`;
    // Warn too, because BullMQ drops the error of a job that has moved itself, as with `moveToDelayed`.
    warn(message);
    this.state = 'failed';
    const error = new Error(message, outcome.status === 'rejected' ? { cause: outcome.reason } : undefined);
    // BullMQ does not retry an error of this name. An automatic retry would accept the replay, and complete the job.
    throw Object.assign(error, { name: 'UnrecoverableError' });
  }
}
