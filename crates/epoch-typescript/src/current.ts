// Finds the caller's grant in its async context, and warns if that may be another job's.

import { enclosingGrants } from './blocks.js';
import { UsageError } from './errors.js';
import type { Grant } from './grant.js';
import { isContested, isStepGrant, mayBeAnotherJob, warnOnce } from './overlap.js';

/**
 * Returns the grant of the innermost `withGrant` or `grant.run`, or the enclosing grant of `scope`. Throws
 * `UsageError` if there is none.
 *
 * Behind a shared queue, the result can be another job's grant, so prefer to pass the grant explicitly. This
 * function warns once if the process has run jobs concurrently. With a `scope`, as in
 * `FencedSaver`, the warning comes only if two jobs had that scope. This function does not warn of the grant of
 * `withWorkflowGrant`, so call it before the activity queues any work.
 */
export function currentGrant(scope?: string): Grant {
  const found = findGrant(scope);
  if (found && isStepGrant(found)) return found;
  const grant = implicitGrant(scope, 'currentGrant()', 'the grant that your block was given');
  if (grant) return grant;
  const wanted = scope === undefined ? 'grant' : `grant of ${JSON.stringify(scope)}`;
  throw new UsageError(
    `no ${wanted} is current here; call this inside client.withGrant(), or inside grant.run() ` +
      'if the grant is from client.grant(). An activity needs withWorkflowGrant(), and a worker with epochdPlugin()',
  );
}

/**
 * Calls `findGrant`. If the result may be another job's grant, warns the user. The warning names the API that the
 * user called (`form`), and what to use instead (`replacement`).
 */
export function implicitGrant(scope: string | undefined, form: string, replacement: string): Grant | undefined {
  const grant = findGrant(scope);
  if (!grant) return undefined;
  const isUncertain = scope === undefined ? mayBeAnotherJob(enclosingGrants()) : isContested(grant);
  if (isUncertain) warnOnce(form, replacement);
  return grant;
}

/** Finds the grant that `currentGrant` would return, but never throws or warns. */
export function findGrant(scope?: string): Grant | undefined {
  return enclosingGrants().find((grant) => scope === undefined || grant.scope === scope) as Grant | undefined;
}
