// One scope that is held, and the writes made under it.

import { runBlock } from './attempts/ambient.js';
import { taskIntent } from './attempts/task.js';
import { register, runUnder } from './current.js';
import { endingOf } from './ending.js';
import { CallInDoubt, GrantLost, UsageError } from './errors.js';
import type { Hold } from './hold.js';
import * as postgres from './postgres/index.js';
import type { Admission, Database, Transaction, TransactionOf, TransactionOptions } from './postgres/index.js';
import { changeRecord, readRecord } from './records.js';
import type { PutRecordOptions, RecordChange, RecordOptions, ScopeRecord } from './records.js';
import { bytes } from './values.js';

type Work<D extends Database, T> = (tx: TransactionOf<D>, admission: Admission) => T | Promise<T>;

/** A scope that this worker holds. The types `Database` and `Transaction` say what its database methods take. */
export class Grant {
  readonly scope: string;
  /** The fencing token: higher than that of every earlier grant of the scope. */
  readonly epoch: number;
  /** The incarnation that issued the epoch. It changes when a backup is restored. */
  readonly incarnation: string;
  /** This worker's name. */
  readonly holder: string;
  /** The task and the number of the attempt that the grant belongs to, if there is one. */
  readonly task: string | undefined;
  readonly attempt: number | undefined;
  readonly #hold: Hold;
  /** After `release`: the loss that the grant had suffered by then. */
  #released: { loss: GrantLost | undefined } | undefined;

  /** @internal */
  constructor(hold: Hold) {
    this.scope = hold.scope;
    this.epoch = hold.epoch;
    this.incarnation = hold.incarnation;
    this.holder = hold.holder;
    this.task = hold.attempt?.task;
    this.attempt = hold.attempt?.attempt;
    this.#hold = hold;
    register(this, hold);
  }

  /** The signed proof of this grant. It is renewed in the background: read it for each use. */
  get certificate(): string {
    return this.#hold.certificate();
  }

  /** Aborts with a `GrantLost` when the grant is lost or released. Pass it to your work. */
  get signal(): AbortSignal {
    return this.#hold.signal;
  }

  /** Whether the grant is lost or released. */
  get lost(): boolean {
    return this.#hold.loss() !== undefined;
  }

  /** Throws `GrantLost` if the grant is lost or released. It makes no call to the cluster. */
  check(): void {
    const loss = this.#hold.loss();
    if (loss) this.#throw(loss);
  }

  /** Reports progress. A grant with a `stallLimit` is renewed only while this is called. */
  progress(): void {
    this.#hold.progress();
  }

  /** An intent id that all attempts of the task share. Give each of a job's effects its own `step`. */
  taskIntent(step = ''): string {
    if (this.task !== undefined) return taskIntent(this.task, step);
    throw new UsageError(
      'this grant has no task; give it task and attempt, or await it within withAttempt(), fenceJobs() or ' +
        'fenceActivities (local activities have no task)',
    );
  }

  /** Runs `work` with this as the `currentGrant()`. Throws if the grant is lost when `work` ends. */
  async run<T>(work: (grant: Grant) => T | PromiseLike<T>): Promise<T> {
    let result: T;
    try {
      // A query builder starts only when it is awaited, so that must happen under the grant too.
      result = await runUnder(this, () => runBlock(async () => await work(this)));
    } catch (error) {
      this.#throw(await this.#hold.explain(await endingOf(this.#hold, error)));
    }
    const ending = this.#ending();
    return ending ? this.#throw(await this.#hold.explain(ending)) : result;
  }

  /**
   * Has the guard admit a write in your transaction. Admit before you read. The scope is kept until
   * the transaction ends. Throws a `Refused` or `GrantLost`; nothing of the transaction is then stored.
   */
  admit(tx: Transaction, options?: postgres.WriteOptions): Promise<Admission> {
    // Not `#watch`: the result must notice whether the caller awaits it.
    this.#hold.hasThrown ||= this.lost;
    return postgres.admit(this.#hold, tx, options);
  }

  /** Begins a transaction, calls `admit`, runs `work`, and commits or rolls back. `tx` ends with `work`. */
  transaction<D extends Database, T>(db: D, work: Work<D, T>): Promise<T>;
  transaction<D extends Database, T>(db: D, options: TransactionOptions, work: Work<D, T>): Promise<T>;
  transaction<D extends Database, T>(db: D, ...rest: [Work<D, T>] | [TransactionOptions, Work<D, T>]): Promise<T> {
    const [options, work] = rest.length === 1 ? [{}, rest[0]] : rest;
    return this.#watch(postgres.transaction(this.#hold, db, options, work));
  }

  /** Stores what a replay of `intent` returns. Call it in the transaction that admitted it. */
  finish(tx: Transaction, intent: string, outcome: string | Uint8Array): Promise<void> {
    return postgres.finish(this.#hold, tx, intent, outcome);
  }

  /** The barrier: no earlier holder writes to `db` after this. Returns whether the fence rose. */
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

  /** `deleted` says whether there was a value. */
  deleteRecord(options: RecordOptions = {}): Promise<RecordChange & { deleted: boolean }> {
    return this.#watch(changeRecord(this.#hold, options));
  }

  /** Gives the scope back, once its admitted transactions have ended. It never throws. */
  release(): Promise<void> {
    this.#released ??= { loss: this.#hold.loss() };
    return this.#hold.end('at the end of its block, or by release()');
  }

  /** Releases the scope, and throws a loss that no method has thrown yet. */
  get [Symbol.asyncDispose](): () => Promise<void> {
    // `await using` reads this property where the block begins.
    if (#hold in this) this.#hold.keepProcessRunning();
    return async () => {
      await this.release();
      const ending = this.#ending();
      if (ending && !this.#hold.hasThrown) this.#throw(await this.#hold.explain(ending));
    };
  }

  /** @internal `console.log` can be told to call getters, and would then show the certificate. */
  [Symbol.for('nodejs.util.inspect.custom')](): string {
    return `Grant { scope: ${JSON.stringify(this.scope)}, epoch: ${this.epoch}, holder: ${JSON.stringify(this.holder)} }`;
  }

  #ending(): Error | undefined {
    return this.#hold.callInDoubt ?? (this.#released ? this.#released.loss : this.#hold.loss());
  }

  #watch<T>(result: Promise<T>): Promise<T> {
    return result.catch(async (error: unknown) => this.#throw(await this.#hold.explain(error)));
  }

  #throw(error: unknown): never {
    this.#hold.hasThrown ||= error instanceof (this.#hold.callInDoubt ? CallInDoubt : GrantLost);
    throw error;
  }
}
