// Calls to the PostgreSQL guard's functions. The database verifies and decides.

import { Buffer } from 'node:buffer';
import process from 'node:process';
import { EpochError, GrantLost, IntentReused, NotReady, Refused, Unavailable, UsageError } from '../errors.js';
import type { Lease } from '../lease.js';
import { hasBarrier, namesakeEpoch, withoutBarrier } from './barriers.js';
import { Courier } from './courier.js';
import type { Batch, Query } from './drivers/driver.js';
import { redact, translated } from './failures.js';
import { isTaken, reused, take } from './intents.js';
import { DATABASE, learnPlace } from './places.js';
import type { Admission } from './types.js';
import { dropDerivedPayload, type Write } from './write.js';

/** The guard's schema version that these calls need. It is that of epochd 0.2.0. */
const VERSION = 21;
/**
 * The most remedies that one call to the guard may try: one import of trust bundles, one fresh certificate, and
 * three answers to challenges. Several answers are allowed because a challenge can change before it is answered.
 */
const REMEDIES_MAX = 5;
/**
 * Reads the certificate from a setting that lasts until the transaction ends.
 *
 * Drivers and the server log the parameters of a statement that fails or is slow. So the client first stores
 * the certificate with a separate statement, which is quick and does not fail. Calls of the `_at_once`
 * functions have the same properties, and may take the certificate as a parameter.
 */
const CERTIFICATE = "pg_catalog.current_setting('epochd.certificate')";
const SET_CERTIFICATE = "pg_catalog.set_config('epochd.certificate', $1::text, true) = ''";
const IDENTITY = `${DATABASE}, pg_catalog.txid_current()::text`;
/** An epoch is a time in milliseconds, multiplied by 1024. */
const EPOCHS_PER_SECOND = 1_024_000;

type Values = (string | null)[];

/** A call of a function that takes the certificate and the scope. */
interface Call {
  name: 'admit' | 'advance';
  columns: string;
  /** The remaining arguments as SQL, each preceded by a comma. Their placeholders begin at `$2`. */
  rest: string;
  values: Values;
}

/**
 * For each pool or connection, the schemas whose guard has answered a call. Only those get an `_at_once` call, which
 * would fail with the certificate as its parameter if the guard were missing or closed to the role.
 */
const readySchemas = new WeakMap<object, Set<string>>();
/** The grants that have already called a guard. */
const presented = new WeakSet<Lease>();

/**
 * Returns the query that admits the write of a batch, or undefined if the guard or a barrier is not known to be
 * there. The query never waits long. It gives the revision as text, and fails on a replay or if it needs anything more.
 */
export function admissionAtOnce(lease: Lease, route: object, write: Write): Batch['admission'] | undefined {
  const schema = `"${lease.guardSchema}"`;
  if (!readySchemas.get(route)?.has(schema)) return undefined;
  if (write.needsBarrier && !hasBarrier(lease, route)) return undefined;
  const { rest, values } = admitCall(write);
  const sql = `SELECT coalesce(
    (SELECT revision::text FROM ${schema}.admit_at_once($5::text, $1::text${rest})
      WHERE ${schema}.require_version(${VERSION}) AND NOT replayed),
    ${schema}.refuse('NOT_READY', 'pipeline', 'this write is a replay, or needs more than one round trip',
      'nothing, because the client continues in a new transaction')::text)`;
  return { sql, values: [write.scope, ...values, lease.certificate()] };
}

function admitCall(write: Write): Call {
  return {
    name: 'admit',
    columns: "replayed, revision, pg_catalog.encode(outcome, 'hex')",
    rest: `, intent => $2::text, expected_revision => $3::text::bigint,
      payload_sha256 => pg_catalog.decode($4::text, 'hex')`,
    values: [write.intent ?? null, write.expectedRevision?.toString() ?? null, write.digest ?? null],
  };
}

/** Identifies a transaction, regardless of the pool, driver or address through which it was reached. */
export interface TransactionIdentity {
  database: string;
  transactionId: string;
}

export interface Circumstances {
  /** The pool or connection of the call. It always leads to the same database, so it serves as a cache key. */
  route: object;
  /** True if the transaction has done nothing yet, so that the guard may commit it and begin another. */
  isEmpty?: boolean;
  /** A cursor that exists only in the transaction that the call is meant for. */
  cursor?: string;
  /** Runs before any statement that may wait for the fence's lock. */
  beforeLock: (identity: TransactionIdentity) => void | Promise<void>;
}

/** The transaction ended while a call to the guard was under way. */
export class EndedEarly extends UsageError {
  constructor() {
    super('the transaction ended before the guard had answered; await grant.admit(tx) before anything else in it');
  }
}

/** One grant's call to the guard, in an open transaction. If a method throws an `EpochError`, call `undo`. */
export class Guard {
  /** The transaction that the call ran in. It is set once `admit` or `advance` has returned. */
  identity!: TransactionIdentity;
  /** Set if the call has failed for a cause that is mended, so that it may pass in a new transaction. */
  isMended = false;
  /** Frees the admitted intent for a repeat. Call it unless the transaction is known to be committed. */
  freeIntent = (): void => undefined;
  readonly #lease: Lease;
  readonly #query: Query;
  readonly #circumstances: Circumstances;
  readonly #schema: string;
  readonly #readySchemas: Set<string>;
  readonly #courier: Courier;
  #certificate: string;
  #epoch: number;
  /** The trust bundles, if this call has imported them. */
  #chain: string | undefined;
  /** The trust bundles that the courier has imported in the open transaction. */
  #delivered: string | undefined;
  #isCertificateSet = false;
  #hasRenewed = false;
  /** This database's refusal. It can differ from the lease's loss, which another guard may have caused. */
  #refusal: Refused | undefined;
  /** Why the cluster did not answer the guard's challenge. */
  #unanswered: EpochError | undefined;

  constructor(lease: Lease, query: Query, circumstances: Circumstances) {
    this.#lease = lease;
    this.#query = query;
    this.#circumstances = circumstances;
    this.#schema = `"${lease.guardSchema}"`;
    this.#readySchemas = readySchemas.getOrInsertComputed(circumstances.route, () => new Set());
    this.#courier = new Courier(circumstances.route, lease.guardSchema);
    this.#certificate = lease.certificate();
    this.#epoch = lease.epoch;
  }

  async admit(write: Write): Promise<Admission> {
    const row = await this.#decide(write, admitCall(write));
    const [replayed, revision, outcome] = row as [boolean, number, string | null];
    const { route } = this.#circumstances;
    if (replayed && isTaken(this.#lease, write, route)) throw reused(write);
    const free = take(this.#lease, write, route);
    if (!replayed) this.freeIntent = free;
    if (write.intent !== undefined) this.#lease.recordWrite(write.intent, replayed);
    return { replayed, revision, outcome: outcome === null ? undefined : Buffer.from(outcome, 'hex') };
  }

  async advance(scope: string): Promise<boolean> {
    const call: Call = { name: 'advance', columns: 'raised', rest: '', values: [] };
    return (await this.#decide({ scope, needsBarrier: false }, call))?.[0] === true;
  }

  async finish(intent: string, outcome: Uint8Array): Promise<void> {
    const values = [this.#lease.scope, intent, Buffer.from(outcome).toString('hex')];
    const call = "finish($1::text, $2::text, pg_catalog.decode($3::text, 'hex'))";
    if (!(await this.#call('', call, values, this.#isSameTransaction()))) throw new EndedEarly();
  }

  /**
   * Rolls back the whole transaction. If the guard refused the write, records the refusal in a new transaction.
   * `AND CHAIN` begins that transaction at once, so neither the driver nor a pooler sees an idle connection, and
   * no second connection is needed.
   */
  async undo(): Promise<void> {
    await this.#query('ROLLBACK AND CHAIN');
    const error = this.#refusal;
    if (!error) return;
    try {
      await this.#query('SET TRANSACTION ISOLATION LEVEL READ COMMITTED, READ WRITE');
      await this.#setCertificate('true');
      // Import the trust bundles again, because the rollback may have undone the import.
      const chain = this.#chain ?? this.#delivered;
      if (chain) await this.#import(chain);
      await this.#call('', `record_refusal($1::text::jsonb, ${CERTIFICATE})`, [JSON.stringify(error.detail)]);
      await this.#query('COMMIT AND CHAIN');
      error.recorded = true;
    } catch (failure) {
      process.emitWarning(`epochd: the refusal was not recorded: ${String(failure)}`);
      await this.#query('ROLLBACK AND CHAIN');
    }
  }

  /**
   * Runs `call`, even if the grant is known to be lost. Only the database's refusal says whether the intent
   * took effect, and only that refusal leaves a record of the late write.
   */
  async #decide(write: Write, call: Call): Promise<unknown[] | undefined> {
    let row;
    try {
      row = await this.#present(write, call);
    } catch (error) {
      throw error instanceof EpochError && !(error instanceof EndedEarly) ? await this.#failed(write, error) : error;
    }
    this.#readySchemas.add(this.#schema);
    const loss = this.#lease.loss();
    if (loss) throw loss;
    return row;
  }

  /** Mends the cause of `error` if it can, or else tells the lease of a loss. Returns the error to throw. */
  async #failed(write: Write, error: EpochError): Promise<EpochError> {
    // A restore of the database may have removed the guard, or the role's privileges.
    if (error instanceof NotReady) this.#readySchemas.delete(this.#schema);
    if (this.#refusal) Object.assign(this.#refusal, { intent: write.intent, payload: write.payload });
    if (error.reason === 'EPOCH_SUPERSEDED' && (await this.#follow())) return this.#mended(error);
    if (error instanceof GrantLost) {
      this.#lease.lose(error);
      return error;
    }
    if (!(error instanceof IntentReused) || write.payload !== undefined) return this.#lease.loss() ?? error;
    if (write.isDerived) {
      dropDerivedPayload(write);
      return this.#mended(error);
    }
    this.#refusal = reused(write, error.detail);
    return this.#lease.loss() ?? this.#refusal;
  }

  /** Drops the refusal. Only `grant.admit` shows the returned error, as it cannot repeat the caller's transaction. */
  #mended(cause: EpochError): Unavailable {
    this.isMended = true;
    this.#refusal = undefined;
    const message = 'a step beside this one has raised the fence just now; roll back, and try the transaction again';
    return new Unavailable(message, { scope: this.#lease.scope }, { cause });
  }

  /** Takes the next epoch's certificate, if this is a step that is still wanted. */
  async #follow(): Promise<boolean> {
    if (!(await this.#lease.follow(this.#epoch))) return false;
    this.#certificate = this.#lease.certificate();
    this.#epoch = this.#lease.epoch;
    return true;
  }

  async #present({ scope, needsBarrier }: Write, call: Call): Promise<unknown[] | undefined> {
    const isFirst = !presented.has(this.#lease);
    presented.add(this.#lease);
    const mayLackBarrier = needsBarrier && !hasBarrier(this.#lease, this.#circumstances.route);
    const isAtOnce = isFirst && this.#readySchemas.has(this.#schema);
    if (!isAtOnce || mayLackBarrier) await this.#setCertificate();
    if (mayLackBarrier) await this.#requireBarrier();
    if (await this.#deliverBundles()) await this.#setCertificate();
    if (isAtOnce) {
      const row = await this.#callAtOnce(scope, call);
      if (row) return row;
      if (!this.#isCertificateSet) await this.#setCertificate();
    }
    const text = `${call.name}(${CERTIFICATE}, $1::text${call.rest})`;
    return this.#whenReady(scope, (ready) => this.#call(call.columns, text, [scope, ...call.values], ready));
  }

  /**
   * Throws unless this database, which `#setCertificate` has just identified, has had a barrier. If the barrier's
   * database only has the same name, this one counts if it has that fence, or was started since then.
   */
  async #requireBarrier(): Promise<void> {
    const { route } = this.#circumstances;
    if (hasBarrier(this.#lease, route)) return;
    const epoch = namesakeEpoch(this.#lease, route);
    if (epoch === undefined) throw withoutBarrier(this.#lease);
    const isNew = `pg_catalog.pg_postmaster_start_time() > pg_catalog.to_timestamp(${epoch / EPOCHS_PER_SECOND})`;
    const row = await this.#select(`${isNew} OR ${this.#hasFence(epoch)}`, '', [this.#lease.scope]);
    if (row?.[0] !== true) throw withoutBarrier(this.#lease);
  }

  /** Returns the condition that the fence of the scope `$1` is at least at `epoch`. */
  #hasFence(epoch: number): string {
    return `EXISTS (SELECT FROM ${this.#schema}.fences WHERE scope = $1::text AND epoch >= ${epoch})`;
  }

  /**
   * Gives the guard the cluster's newest trust bundle, even if this write does not need it. Returns whether a new
   * transaction has begun.
   */
  async #deliverBundles(): Promise<boolean> {
    const chain = await this.#lease.currentChain();
    const commits = this.#circumstances.isEmpty === true;
    if (!chain || !this.#courier.isDue(chain, { commits })) return false;
    const imported = await this.#courier.deliver(this.#query, chain, { commits });
    if (!imported || !(await this.#commitImport())) {
      this.#delivered = imported;
      return false;
    }
    // Let the courier find that its import is stored, so that the next write need not.
    await this.#deliverBundles();
    return true;
  }

  /** Commits an import if the transaction has nothing else, because other importers are blocked until then. */
  async #commitImport(): Promise<boolean> {
    if (!this.#circumstances.isEmpty) return false;
    await this.#query('COMMIT AND CHAIN');
    return true;
  }

  /**
   * Makes a grant's first call in a single statement. Returns undefined if the call needs a remedy or must
   * wait for a lock, or if the guard would refuse it.
   */
  async #callAtOnce(scope: string, call: Call): Promise<unknown[] | undefined> {
    const values = [scope, ...call.values];
    const certificate = this.#isCertificateSet ? CERTIFICATE : `$${values.push(this.#certificate)}::text`;
    const text = `${call.name}_at_once(${certificate}, $1::text${call.rest})`;
    const row = await this.#call(`${IDENTITY}, ${call.columns}`, text, values, this.#isSameTransaction());
    if (row) this.#identify(row);
    return row?.slice(2);
  }

  /**
   * Runs `call`, and first applies any remedy that the guard needs, such as importing trust bundles (see
   * `#remedy`). A refusal would abort the caller's transaction before a remedy could be applied. So as long as a
   * remedy can still be tried, the statement has a condition: it calls the guard only if the guard knows the
   * certificate's key, has no challenge for the certificate, and is not ahead of a step that could follow.
   */
  async #whenReady<T>(scope: string, call: (condition: string) => Promise<T>): Promise<T> {
    await this.#circumstances.beforeLock(this.identity);
    const isVerified = `${this.#schema}.is_verified(${CERTIFICATE}, $1::text)`;
    const challenge = `${this.#schema}.challenge(${CERTIFICATE}, $1::text)`;
    const needsBundles = `${this.#schema}.needs_bundles(${CERTIFICATE})`;
    // The package repeats its own transactions after a refusal, so only the caller's need to look at the fence.
    const mayFollow = this.#lease.isStep && !this.#circumstances.isEmpty;
    for (let remedies = 0; remedies < REMEDIES_MAX; remedies++) {
      const isAhead = mayFollow ? this.#hasFence(this.#epoch + 1) : 'false';
      const row = await call(`(${isVerified} OR NOT ${needsBundles} AND ${challenge} IS NULL) AND NOT ${isAhead}`);
      if (row) return row;
      const needs = await this.#select(`${isAhead}, ${needsBundles}, ${challenge}`, '', [scope]);
      const [isBehind, ...others] = needs as [boolean, boolean, string | null];
      if (!(await (isBehind ? this.#follow() : this.#remedy(...others)))) break;
      await this.#setCertificate();
    }
    const row = await call('true');
    if (this.#unanswered instanceof GrantLost) throw this.#unanswered;
    return row;
  }

  /** Answers a challenge, imports trust bundles or renews the certificate. Returns whether another try may help. */
  async #remedy(needsBundles: boolean, challenge: string | null): Promise<boolean> {
    if (challenge !== null && !this.#unanswered) {
      try {
        this.#certificate = await this.#lease.answer(challenge);
      } catch (error) {
        if (!(error instanceof EpochError)) throw error;
        this.#unanswered = error;
        return needsBundles && !error.retryable;
      }
    } else if (needsBundles && !this.#chain) {
      await this.#import(await this.#lease.fetchChain());
      await this.#commitImport();
    } else if (needsBundles && !this.#hasRenewed) {
      // The import did not help, so the certificate's key was retired. If no fresh certificate can be
      // fetched, the guard refuses the old one.
      this.#hasRenewed = true;
      this.#certificate = await this.#lease.certify().catch(() => this.#certificate);
    } else {
      return !needsBundles && challenge === null;
    }
    return true;
  }

  async #import(chain: string): Promise<void> {
    await this.#call('', 'import_bundles($1::text::jsonb)', [chain]);
    this.#chain = chain;
  }

  /** Stores the certificate in the transaction. The same statement reads the transaction's identity. */
  async #setCertificate(condition = this.#isSameTransaction()): Promise<void> {
    const row = await this.#select(`${IDENTITY}, ${SET_CERTIFICATE}`, `WHERE ${condition}`, [this.#certificate]);
    if (!row) throw new EndedEarly();
    this.#identify(row);
    this.#isCertificateSet = true;
  }

  /** Takes the identity from a row that begins with the columns of `IDENTITY`. */
  #identify([database, transactionId]: unknown[]): void {
    this.identity = { database: String(database), transactionId: String(transactionId) };
    learnPlace(this.#circumstances.route, this.identity.database);
  }

  #isSameTransaction(): string {
    const { cursor } = this.#circumstances;
    return cursor ? `EXISTS (SELECT FROM pg_catalog.pg_cursors WHERE name = '${cursor}')` : 'true';
  }

  #call(columns: string, call: string, values: Values, condition = 'true'): Promise<unknown[] | undefined> {
    const version = `${this.#schema}.require_version(${VERSION})`;
    return this.#select(columns, `FROM ${this.#schema}.${call} WHERE ${version} AND ${condition}`, values);
  }

  async #select(columns: string, clauses: string, values: Values): Promise<unknown[] | undefined> {
    try {
      const row = await this.#query(`SELECT pg_catalog.json_build_array(${columns})::text ${clauses}`, values);
      return row === undefined ? undefined : (JSON.parse(row) as unknown[]);
    } catch (error) {
      redact(error, this.#certificate);
      const known = translated(error, this.#lease.guardSchema);
      if (known instanceof Refused) this.#refusal ??= known;
      throw this.#explained(known);
    }
  }

  /** If the guard refused because of an unanswered challenge, returns an error that says why there was no answer. */
  #explained(error: unknown): unknown {
    if (!(error instanceof EpochError) || error instanceof GrantLost || !error.detail.challenge) return error;
    if (this.#unanswered?.retryable === false) return this.#unanswered;
    return new Unavailable(
      'the database was restarted, restored or promoted, and needs the cluster to confirm this grant: ' +
        `${this.#unanswered?.message ?? 'its challenge kept changing'}; roll back, and try the transaction again`,
      error.detail,
    );
  }
}
