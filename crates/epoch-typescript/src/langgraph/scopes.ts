// Maps a thread to its scope, and finds the caller's grant of it.

import { findGrant, leaseOf } from '../current.js';
import { UsageError } from '../errors.js';
import type { Grant } from '../grant.js';
import type { Lease } from '../lease.js';
import { kindOf, text } from '../values.js';

export type GrantFor = (scope: string) => Grant | undefined | Promise<Grant | undefined>;

export interface Held {
  scope: string;
  lease: Lease;
}

/** As the PostgreSQL guard reads a template: doubled braces stand for one. */
const BRACES = /\{\{|\}\}|\{\s*thread_id\s*\}/g;

export class ThreadScopes {
  readonly template: string;
  readonly #grantFor: GrantFor;

  constructor(template = 'threads/{thread_id}', grantFor: GrantFor = findGrant) {
    if (/[{}]/.test(text('scope', template).replace(BRACES, ''))) {
      throw new UsageError(
        `the scope ${JSON.stringify(template)} may have only {thread_id} in braces, as in "threads/{thread_id}"`,
      );
    }
    this.template = template;
    this.#grantFor = grantFor;
  }

  scopeOf(threadId: unknown): string {
    if (!['string', 'number', 'bigint'].includes(typeof threadId)) {
      throw new UsageError(`the thread_id is ${kindOf(threadId)}; give { configurable: { thread_id: "..." } }`);
    }
    return this.template.replace(BRACES, (found) => (found.length === 2 ? found.slice(1) : String(threadId)));
  }

  async held(scope: string): Promise<Held | undefined> {
    const grant = await this.#grantFor(scope);
    return grant && { scope, lease: leaseOf(grant) };
  }

  /** The scopes are sorted, so that two writers cannot deadlock. */
  required(threadIds: unknown[]): Promise<Held[]> {
    const scopes = [...new Set(threadIds.map((id) => this.scopeOf(id)))].sort();
    return Promise.all(scopes.map(async (scope) => (await this.held(scope)) ?? notHeld(JSON.stringify(scope))));
  }
}

function notHeld(scope: string): never {
  throw new UsageError(
    `nothing was stored, because ${scope} is not held here; run the graph inside ` +
      `client.withGrant(${scope}, ...) or grant.run(...), or give the saver \`grantFor\``,
  );
}
