// Maps a thread to its scope, and finds the caller's grant of it.

import { currentLease, leaseOf } from '../blocks.js';
import { implicitGrant } from '../current.js';
import { GrantLost, UsageError } from '../errors.js';
import type { Grant } from '../grant.js';
import type { Lease } from '../lease.js';
import { kindOf, text } from '../values.js';

export type GrantFor = (scope: string) => Grant | undefined | Promise<Grant | undefined>;

export interface Held {
  scope: string;
  lease: Lease;
}

/** Matches `{thread_id}` and doubled braces. As in the PostgreSQL guard, a doubled brace is a literal brace. */
const BRACES = /\{\{|\}\}|\{\s*thread_id\s*\}/g;

const fromContext: GrantFor = (scope) => implicitGrant(scope, 'FencedSaver', 'saver.bind(grant)');

export class ThreadScopes {
  readonly template: string;
  readonly #grantFor: GrantFor;
  /** The leases that this saver has used for a thread. */
  readonly #used = new WeakSet<Lease>();
  #bound: Lease | undefined;

  constructor(template = 'threads/{thread_id}', grantFor = fromContext) {
    if (/[{}]/.test(text('scope', template).replace(BRACES, ''))) {
      throw new UsageError(
        `the scope ${JSON.stringify(template)} may have only {thread_id} in braces, as in "threads/{thread_id}"`,
      );
    }
    this.template = template;
    this.#grantFor = grantFor;
  }

  boundTo(grant: Grant): ThreadScopes {
    const scopes = new ThreadScopes(this.template, (scope) => (scope === grant.scope ? grant : undefined));
    scopes.#bound = leaseOf(grant);
    return scopes;
  }

  scopeOf(threadId: unknown): string {
    if (!['string', 'number', 'bigint'].includes(typeof threadId)) {
      throw new UsageError(`the thread_id is ${kindOf(threadId)}; give { configurable: { thread_id: "..." } }`);
    }
    return this.template.replace(BRACES, (found) => (found.length === 2 ? found.slice(1) : String(threadId)));
  }

  async held(scope: string): Promise<Held | undefined> {
    const grant = await this.#grantFor(scope);
    if (!grant) return undefined;
    const lease = leaseOf(grant);
    this.#used.add(lease);
    return { scope, lease };
  }

  /**
   * Throws if the thread's grant has ended. It checks the grant given to `bind` if there is one, and otherwise
   * the grant of the enclosing block.
   */
  checkCurrent(): void {
    const prefix = this.template.replace(/[{}].*/s, '');
    const lease = this.#grantFor === fromContext ? currentLease(prefix) : this.#bound;
    const loss = lease && this.#used.has(lease) ? lease.loss() : undefined;
    if (loss) throw withAdvice(loss);
  }

  /** Finds each thread's grant, or throws. The scopes are sorted, so that two writers cannot deadlock. */
  required(threadIds: unknown[]): Promise<Held[]> {
    const scopes = [...new Set(threadIds.map((id) => this.scopeOf(id)))].sort();
    return Promise.all(scopes.map(async (scope) => (await this.held(scope)) ?? notHeld(JSON.stringify(scope))));
  }
}

/**
 * Adds advice to a `GrantLost` that has no `reason`. Such an error means that the grant was released, so the
 * graph was still running after its block had ended.
 */
export function withAdvice(error: unknown): unknown {
  if (!(error instanceof GrantLost) || error.reason) return error;
  const advice = 'await the graph, or read its stream to the end, inside the block';
  return new GrantLost(`${error.message}; ${advice}`, error.detail);
}

function notHeld(scope: string): never {
  throw new UsageError(
    `nothing was stored, because ${scope} is not held here; run the graph inside ` +
      `client.withGrant(${scope}, ...) with saver.bind(grant), or give the saver \`grantFor\``,
  );
}
