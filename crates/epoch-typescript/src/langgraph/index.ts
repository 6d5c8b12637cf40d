// A LangGraph checkpointer for PostgreSQL that refuses the writes of a replaced worker.
//
// Each write opens a transaction, asks the guard to admit the thread's scope, and lets LangGraph's own saver
// write in that transaction. LangGraph's tables and format are unchanged.

import { PostgresSaver } from '@langchain/langgraph-checkpoint-postgres';
import pg from 'pg';
import { UsageError } from '../errors.js';
import type { Grant } from '../grant.js';
import { sqlState, translated } from '../postgres/failures.js';
import { admit, raiseFence, transaction, type TransactionOptions } from '../postgres/index.js';
import { READS_ARE_FENCED } from '../postgres/write.js';
import { checkOptions, hasProperty, text } from '../values.js';
import { viewOf } from '../view.js';
import { type GrantFor, ThreadScopes, withAdvice } from './scopes.js';

const TABLES = ['checkpoints', 'checkpoint_blobs', 'checkpoint_writes'];
/**
 * How many times `prune` is tried. It runs at REPEATABLE READ, where the guard's admission fails if another write
 * has just committed.
 */
const PRUNE_TRIES = 10;

type Config = Parameters<PostgresSaver['getTuple']>[0];

export interface FencedSaverOptions {
  /** The schema of LangGraph's tables. The default is `public`. */
  schema?: string;
  /** The template of a thread's scope. The default is `threads/{thread_id}`. */
  scope?: string;
  /** Finds the grant of a scope. By default, the saver uses the grant of an enclosing `withGrant` or `grant.run`. */
  grantFor?: GrantFor;
}

/**
 * A `PostgresSaver` that changes a thread only under a grant of the thread's scope.
 *
 * A write stores nothing and throws `Superseded` or `GrantLost` if the grant has ended, or `UsageError` if
 * there is no grant. A read needs no grant. Under a grant, a read first raises the fence, so that no earlier
 * worker can add to what the read returns.
 */
export class FencedSaver extends PostgresSaver {
  // These fields are not #private, because #private fields cannot be read through a Proxy that wraps the saver.
  private readonly database: pg.Pool;
  private readonly schema: string;
  private readonly scopes: ThreadScopes;

  constructor(pool: pg.Pool, serde?: PostgresSaver['serde'], options: FencedSaverOptions = {}) {
    checkOptions('FencedSaver', options, ['schema', 'scope', 'grantFor']);
    if (!hasProperty(pool, 'totalCount')) {
      throw new UsageError('FencedSaver needs a pg.Pool; for a URL, use FencedSaver.fromConnString(url)');
    }
    if (serde && !('dumpsTyped' in (serde as object))) {
      throw new UsageError('the second argument is a serializer; write new FencedSaver(pool, undefined, options)');
    }
    const { schema = 'public', scope, grantFor } = options;
    super(pool, serde, { schema });
    this.database = pool;
    this.schema = schema;
    this.scopes = new ThreadScopes(scope, grantFor);
  }

  /** Creates a saver with its own connection pool. `end` closes that pool. */
  static override fromConnString(connectionString: string, options?: FencedSaverOptions): FencedSaver {
    // The pool drops an idle connection that fails. Without a listener, its `error` event would end the process.
    const pool = new pg.Pool({ connectionString }).on('error', () => undefined);
    return new this(pool, undefined, options);
  }

  /** Returns a saver on the same pool that writes only under `grant`, wherever it is called. `this` is unchanged. */
  bind(grant: Grant): this {
    return viewOf(this, { scopes: this.scopes.boundTo(grant) });
  }

  /** The scope to hold while this thread runs. */
  scopeOf(threadId: string | number): string {
    return this.scopes.scopeOf(threadId);
  }

  /** Makes the database refuse writes from unfenced savers. Call it as the tables' owner, after `setup`. */
  async protect(guardSchema = 'epoch_guard'): Promise<void> {
    const guard = text('guardSchema', guardSchema).trim().toLowerCase();
    const sql = `SELECT ${pg.escapeIdentifier(guard)}.protect(format('%I.%I', $1::text, name)::regclass, $2)
      FROM unnest($3::text[]) name`;
    await this.database.query(sql, [this.schema, this.scopes.template, TABLES]).catch((error: unknown) => {
      // Pass SQLSTATE 42501 (insufficient privilege) on unchanged. Here it is the tables' owner who lacks a
      // privilege, and `translated` would give advice that is meant for writers.
      throw sqlState(error) === '42501' ? error : translated(error, guard);
    });
  }

  override async getTuple(config: Config): ReturnType<PostgresSaver['getTuple']> {
    await this.barrier(config);
    return super.getTuple(config);
  }

  override async *list(...values: Parameters<PostgresSaver['list']>): ReturnType<PostgresSaver['list']> {
    await this.barrier(values[0]);
    yield* super.list(...values);
  }

  /**
   * LangGraph calls this between steps, so a graph stops here once its grant has ended. A refused
   * write would not stop it: by default, LangGraph awaits its writes only at the end of the run.
   */
  override getNextVersion(current: number | undefined): number {
    this.scopes.checkCurrent();
    return super.getNextVersion(current);
  }

  override put(...values: Parameters<PostgresSaver['put']>): Promise<Config> {
    return this.admitted([threadOf(values[0])], (plain) => plain.put(...values));
  }

  override putWrites(...values: Parameters<PostgresSaver['putWrites']>): Promise<void> {
    return this.admitted([threadOf(values[0])], (plain) => plain.putWrites(...values));
  }

  override deleteThread(threadId: string): Promise<void> {
    return this.admitted([threadId], (plain) => plain.deleteThread(threadId));
  }

  /** Prunes the threads in one transaction. The caller must hold the grant of every thread. */
  override async prune(...values: Parameters<PostgresSaver['prune']>): Promise<void> {
    const [threadIds] = values;
    if (!Array.isArray(threadIds)) throw new UsageError('prune takes an array of thread ids');
    for (let tries = 1; ; tries++) {
      try {
        // LangGraph's `prune` needs this isolation level, which cannot be set after the transaction's admission.
        await this.admitted(threadIds, (plain) => plain.prune(...values), 'repeatable read');
        return;
      } catch (error) {
        if (sqlState(error) !== '40001' || tries === PRUNE_TRIES) throw error;
      }
    }
  }

  private async barrier(config: Config): Promise<void> {
    const thread = threadOf(config);
    const held = thread === undefined ? undefined : await this.scopes.held(this.scopes.scopeOf(thread));
    if (held) await raiseFence(held.lease, this.database, held.scope).catch(rethrow);
  }

  /**
   * Runs `write` in an admitted transaction. `write` starts at once, so that it serialises the state before a
   * later graph node can change it, but its statements wait for the admission.
   *
   * The isolation level is explicit, because parallel graph nodes write concurrently. Above READ COMMITTED,
   * all but one of them would fail at the fence.
   */
  private async admitted<T>(
    threadIds: unknown[],
    write: (plain: PostgresSaver) => Promise<T>,
    isolationLevel: TransactionOptions['isolationLevel'] = 'read committed',
  ): Promise<T> {
    const admission = Promise.withResolvers<pg.PoolClient>();
    const pool = poolWithin(admission.promise);
    const written = write(new PostgresSaver(pool, this.serde, { schema: this.schema }));
    // Avoid an unhandled rejection: if the admission fails, `written` is never awaited.
    written.catch(() => undefined);
    const [first, ...others] = await this.scopes.required(threadIds);
    if (!first) return written;
    const optionsOf = (scope: string) => ({ scope, [READS_ARE_FENCED]: true });
    return transaction(first.lease, this.database, { ...optionsOf(first.scope), isolationLevel }, async (client) => {
      for (const { lease, scope } of others) await admit(lease, client, optionsOf(scope));
      admission.resolve(client);
      return written;
    }).catch(rethrow);
  }
}

function rethrow(error: unknown): never {
  throw withAdvice(error);
}

function threadOf(config: Config | undefined): unknown {
  return config?.configurable?.thread_id ?? undefined;
}

/**
 * Returns a stand-in for a pool. All of its statements and transactions run within the open transaction of
 * `client`.
 */
function poolWithin(client: Promise<pg.PoolClient>): pg.Pool {
  const query = async (sql: string | pg.QueryConfig, values?: unknown[]) =>
    typeof sql === 'string' && /^(BEGIN\b|COMMIT$|ROLLBACK$)/.test(sql) ? undefined : (await client).query(sql, values);
  return { query, connect: () => Promise.resolve({ query, release: () => undefined }) } as unknown as pg.Pool;
}
