// The public `Grant` class: a held scope, and the writes that are made under it.

import { runBlock } from './attempts/ambient.js';
import { taskIntent } from './attempts/task.js';
import { register, runUnder } from './blocks.js';
import { endingOf, requireAnswers } from './ending.js';
import { GrantLost, UsageError } from './errors.js';
import type { Hold } from './hold.js';
import * as postgres from './postgres/index.js';
import type { Admission, Database, Executed, Transaction } from './postgres/index.js';
import type { TransactionOf, TransactionOptions } from './postgres/index.js';
import { changeRecord, readRecord } from './records.js';
import type { PutRecordOptions, RecordChange, RecordOptions, ScopeRecord } from './records.js';
import { bytes, text } from './values.js';

type Work<D extends Database, T> = (tx: TransactionOf<D>, admission: Admission) => T | Promise<T>;

const CHALLENGE = /^epochd-challenge:[\w-]{1,64}$/;
const AT_THE_END = 'at the end of its block, or by release()';

/** A scope that this worker holds. The types `Database` and `Transaction` list what the database methods accept. */
export class Grant {
  readonly scope: string;
  /** The incarnation that issued the epoch. It changes when a backup is restored. */
  readonly incarnation: string;
  /** This worker's name, or in a step that of the run's holder. */
  readonly holder: string;
  /** The position of the step that has resumed the grant. */
  readonly step: number | undefined;
  /** The task and the number of the attempt that the grant belongs to, if any. A step's task is `RUN_ID/STEP`. */
  readonly task: string | undefined;
  readonly attempt: number | undefined;
  readonly #hold: Hold;
  /** Set when the block ends. It records whether the grant had already been lost at that moment. */
  #released: { loss: GrantLost | undefined } | undefined;

  /** @internal */
  constructor(hold: Hold) {
    this.scope = hold.scope;
    this.incarnation = hold.incarnation;
    this.holder = hold.holder;
    this.step = hold.session.step?.position;
    this.task = hold.task;
    this.attempt = (hold.session.step ?? hold.attempt)?.attempt;
    this.#hold = hold;
    register(this, hold);
  }

  /** @internal Ends the grant with `loss`, without waiting for its block. */
  static dismiss(grant: Grant, loss: GrantLost): void {
    grant.#hold.dismiss(loss);
  }

  /** @internal See `Lease.hasUnstableTask`. */
  static markTaskUnstable(grant: Grant): void {
    grant.#hold.hasUnstableTask = true;
  }

  /** @internal Runs `work` as the block of all the holds. The first one's grant is the innermost. */
  static async within<T>(holds: Hold[], work: (grants: Grant[]) => T | PromiseLike<T>): Promise<T> {
    const grants = holds.map((hold) => new Grant(hold));
    for (const hold of holds) hold.keepProcessRunning();
    const block = grants.reduce<() => T | PromiseLike<T>>(
      (inner, grant) => () => grant.run(inner),
      () => work(grants),
    );
    try {
      const result = await block();
      for (const hold of holds) requireAnswers(hold);
      return result;
    } finally {
      await Promise.all(grants.map((grant) => grant.#end()));
    }
  }

  /** The fencing token: higher than that of every earlier grant of the scope. In a step, it can rise. */
  get epoch(): number {
    return this.#hold.epoch;
  }

  /** Names the run. The id is equal in the grant and in all steps that resume it, and in no other grant. */
  get runId(): string {
    return this.#hold.runId;
  }

  /** The signed proof of this grant. It is renewed in the background, so read this property for each use. */
  get certificate(): string {
    return this.#hold.certificate();
  }

  /**
   * A signal that aborts with a `GrantLost` when the grant is lost or released. Pass it to your work.
   *
   * Grants learn of a revoke through a few shared connections. If such a connection fails silently, the
   * signal can be up to 15 s late.
   */
  get signal(): AbortSignal {
    return this.#hold.signal;
  }

  /**
   * Whether the grant is lost or released. Like `check()` and `signal.aborted`, it reads the clock, so it is
   * correct immediately after a blocked event loop or a suspend.
   */
  get lost(): boolean {
    return this.#hold.loss() !== undefined;
  }

  /** Throws `GrantLost` if the grant is lost or released. It makes no call to the cluster. */
  check(): void {
    const loss = this.#hold.loss();
    if (loss) this.#throw(loss);
  }

  /**
   * Gets a fresh certificate, which also becomes `certificate`. Throws `GrantLost` if the grant has ended.
   *
   * After its database has restarted, a service that you forward the certificate to refuses it as `NOT_READY`. Pass
   * the `challenge` from the refusal's detail, and send the result instead. That result does not replace `certificate`.
   */
  async certify(challenge?: string): Promise<string> {
    // The challenge becomes an audience, so a service must not be able to name another service's audience.
    if (challenge !== undefined && !CHALLENGE.test(text('challenge', challenge))) {
      throw new UsageError("this is not a guard's challenge; pass `challenge` from the detail of the NOT_READY error");
    }
    this.check();
    return this.#watch(challenge === undefined ? this.#hold.certify() : this.#hold.answer(challenge));
  }

  /** Reports progress. A grant with a `stallLimit` is renewed only while this is called. */
  progress(): void {
    this.#hold.progress();
  }

  /**
   * Returns an intent id that all attempts of the task share. Give each of a job's actions its own `name`: a second use
   * of an id in one attempt throws `IntentReused`.
   */
  taskIntent(name = ''): string {
    if (this.task !== undefined && !this.#hold.hasUnstableTask) return taskIntent(this.task, name);
    throw new UsageError(
      'this grant has no task; give it task and attempt, or await it within withAttempt(), fenceJobs() or ' +
        'fenceActivities. A local activity has none, so name its intent after a business key',
    );
  }

  /**
   * Runs `work` with this grant as the `currentGrant()`. After a loss, throws `GrantLost` if `work` returns
   * or was aborted by `signal`. Other errors of `work` pass through.
   */
  async run<T>(work: (grant: Grant) => T | PromiseLike<T>): Promise<T> {
    let result: T;
    try {
      // A query builder runs only when it is awaited, so the `await` must be inside the grant's context too.
      result = await runUnder(this, () => runBlock(async () => await work(this)));
    } catch (error) {
      this.#throw(await this.#hold.explain(await endingOf(this.#hold, error)));
    }
    if (this.#hold.isStep) await this.#hold.confirmStep();
    const ending = this.#ending();
    return ending ? this.#throw(await this.#hold.explain(ending)) : result;
  }

  /**
   * Asks the guard to admit a write in your own transaction. Call it before you read, and await it. The scope
   * stays held until the transaction ends: until then, not even a second block in that transaction can
   * acquire it.
   *
   * Throws `Refused` or `GrantLost`, and nothing of the transaction is then stored. Throws `UsageError` for a
   * pool, for a connection without `BEGIN`, and for a database that has had no barrier.
   *
   * The package wraps the connection's query method until the transaction ends.
   */
  admit(tx: Transaction, options?: postgres.WriteOptions): Promise<Admission> {
    // Do not wrap the promise in `#watch`. The promise detects whether the caller awaits it, and a wrapper would
    // count as awaiting it.
    this.#hold.hasThrown ||= this.lost;
    return postgres.admit(this.#hold, tx, options);
  }

  /**
   * Begins a transaction, calls `admit`, runs `work`, and commits or rolls back. Once `work` has ended, `tx`
   * refuses statements with a `UsageError`, which Drizzle passes on as its own error's `cause`.
   */
  transaction<D extends Database, T>(db: D, work: Work<D, T>): Promise<T>;
  transaction<D extends Database, T>(db: D, options: TransactionOptions, work: Work<D, T>): Promise<T>;
  transaction<D extends Database, T>(db: D, ...rest: [Work<D, T>] | [TransactionOptions, Work<D, T>]): Promise<T> {
    const [options, work] = rest.length === 1 ? [{}, rest[0]] : rest;
    return this.#watch(postgres.transaction(this.#hold, db, options, work));
  }

  /**
   * Admits, runs one statement and commits, like a `transaction` around the statement. `sql` has the placeholders
   * `$1`, `$2` and so on. On a replay, the statement does not run.
   *
   * On a pool of pg or of postgres.js 4, this usually takes one round trip. If the connection breaks, the write may
   * be stored, and is never sent again. With an `intent`, you can safely repeat it. Without a `payload`, another
   * statement or other values under that intent throw `IntentReused`.
   */
  execute<Row = Record<string, unknown>>(
    db: Database,
    sql: string,
    params: readonly unknown[] = [],
    options: TransactionOptions = {},
  ): Promise<Executed<Row>> {
    return this.#watch(postgres.execute(this.#hold, db, { sql, params }, options) as Promise<Executed<Row>>);
  }

  /** Stores the `outcome` that a replay of `intent` returns. Call it in the transaction that admitted the intent. */
  finish(tx: Transaction, intent: string, outcome: string | Uint8Array): Promise<void> {
    return postgres.finish(this.#hold, tx, intent, outcome);
  }

  /** Raises the barrier: after this call, no earlier holder can write to `db`. Returns whether the fence rose. */
  advance(db: Database): Promise<boolean> {
    return this.#watch(postgres.advance(this.#hold, db));
  }

  /** Reads the scope's record, such as an earlier holder's checkpoint. */
  getRecord(): Promise<ScopeRecord> {
    return readRecord(this.#hold.session.cluster, this.scope);
  }

  /** Writes the scope's record, at most 4 KiB. The cluster checks the grant and writes in one step. */
  async putRecord(value: string | Uint8Array, options: PutRecordOptions = {}): Promise<RecordChange> {
    return this.#watch(changeRecord(this.#hold, options, bytes('value', value)));
  }

  /** Deletes the scope's record. In the result, `deleted` says whether the record had a value. */
  deleteRecord(options: RecordOptions = {}): Promise<RecordChange & { deleted: boolean }> {
    return this.#watch(changeRecord(this.#hold, options));
  }

  /**
   * Ends this step's use of the grant without releasing the scope, and returns a handle for `client.resume` and
   * `client.release`. Nothing renews the grant until a step resumes it, so the TTL is the longest pause between steps.
   *
   * This object is finished afterwards, and its block ends without an error. Throws `UsageError` if the grant has a
   * `stallLimit` or a `proof`, if it is one of several from `grantAll`, or if neither it nor its client gives
   * `barriers`.
   *
   * In a cluster without permissions, anyone who reads the handle can use the grant.
   */
  detach(): Promise<string> {
    const loss = this.#hold.loss();
    const handle = this.#hold.detach();
    if (this.#hold.isDetached) this.#released ??= { loss };
    return this.#watch(handle);
  }

  /**
   * Releases the scope, or, if admitted transactions are still open, schedules the release for when they have
   * ended. It never throws.
   *
   * It releases a resumed grant too, unless this step has lost it. After `detach`, it does nothing.
   */
  release(): Promise<void> {
    this.#released ??= { loss: this.#hold.loss() };
    return this.#hold.release(AT_THE_END);
  }

  /**
   * Releases the scope, unless the grant is resumed or detached. If the grant was lost and no method has thrown
   * that loss yet, throws it. If the block throws too, JavaScript wraps both errors in a `SuppressedError`, which
   * passes `instanceof GrantLost`.
   */
  get [Symbol.asyncDispose](): () => Promise<void> {
    // `await using` reads this property where the block begins.
    if (#hold in this) this.#hold.keepProcessRunning();
    return async () => {
      if (this.#hold.isStep) await this.#hold.confirmStep();
      await this.#end();
      const ending = this.#ending();
      if (!ending) requireAnswers(this.#hold);
      else if (!this.#hold.hasThrown) this.#throw(await this.#hold.explain(ending));
    };
  }

  /** @internal Hides the certificate, which `console.log` would show if it were configured to call getters. */
  [Symbol.for('nodejs.util.inspect.custom')](): string {
    return `Grant { scope: ${JSON.stringify(this.scope)}, epoch: ${this.epoch}, holder: ${JSON.stringify(this.holder)} }`;
  }

  #end(): Promise<void> {
    this.#released ??= { loss: this.#hold.loss() };
    return this.#hold.end(AT_THE_END);
  }

  #ending(): Error | undefined {
    return this.#hold.gatewayCalls.failure ?? (this.#released ? this.#released.loss : this.#hold.loss());
  }

  #watch<T>(result: Promise<T>): Promise<T> {
    return result.catch(async (error: unknown) => this.#throw(await this.#hold.explain(error)));
  }

  #throw(error: unknown): never {
    this.#hold.hasThrown ||= error instanceof (this.#hold.gatewayCalls.failure?.constructor ?? GrantLost);
    throw error;
  }
}
