// Calls about a detached grant that need only its handle, and no block.

import type { Cluster } from './cluster.js';
import { EpochError, GrantLost, UsageError } from './errors.js';
import type { Handle } from './handle.js';
import { acquireFields, type Granted } from './opening.js';
import type { GrantRequest } from './settings.js';

const pathOf = ({ sessionId }: Handle) => `/v1/sessions/${sessionId}`;

/** Closes the handle's session. Returns false if the session no longer existed. */
export async function releaseDetached(cluster: Cluster, handle: Handle): Promise<boolean> {
  return (await cluster.call<{ closed: boolean }>({ method: 'DELETE', path: pathOf(handle) })).body.closed;
}

/**
 * Gives the handle's session the scope's next epoch, if the session still holds the scope at any epoch. Calls with
 * the same `requestId` get the same epoch.
 */
export async function reissueDetached(
  cluster: Cluster,
  handle: Handle,
  request: GrantRequest,
  requestId: number,
): Promise<Handle> {
  try {
    const { body } = await cluster.call<{ grants: { scope: string }[] }>({ method: 'GET', path: pathOf(handle) });
    // Without this check, the acquire would take a free scope, which others may have held in the meantime.
    if (!body.grants.some(({ scope }) => scope === handle.scope)) throw gone(handle, 'EPOCH_SUPERSEDED');
    const acquire = { session_id: handle.sessionId, ...acquireFields(request, requestId), reissue: true };
    const granted = await cluster.call<Granted>({ method: 'POST', path: '/v1/acquire', body: acquire });
    return { ...handle, epoch: granted.body.epoch };
  } catch (error) {
    throw goneOr(handle, error);
  }
}

/** Throws if the grant was taken under `task`, because a higher attempt of that task would end the grant. */
export async function requireOtherTask(cluster: Cluster, handle: Handle, task: string): Promise<void> {
  const found = cluster.call<{ task?: string }>({ method: 'GET', path: pathOf(handle) });
  const { body } = await found.catch((error: unknown) => {
    throw goneOr(handle, error);
  });
  if (body.task !== task) return;
  throw new UsageError(
    `${JSON.stringify(task)} is the task of the step that took the grant, so a retry of this step would end the ` +
      'grant; give each step a task of its own, or take the grant in withAttempt(undefined, ...)',
  );
}

/** Whether `error` is the cluster's word that a grant has ended. */
export function isGone(error: unknown): error is EpochError {
  return error instanceof EpochError && (error.reason === 'SESSION_EXPIRED' || error.reason === 'EPOCH_SUPERSEDED');
}

/** Rewords the cluster's refusal of a handle. Other errors are returned unchanged. */
export function goneOr(handle: Handle, error: unknown): unknown {
  return isGone(error) ? gone(handle, error.reason) : error;
}

function gone({ scope, epoch }: Handle, reason: string | undefined): GrantLost {
  const message =
    `the grant of ${JSON.stringify(scope)} at epoch ${epoch} cannot be resumed: it has expired, was released or ` +
    'replaced, or belongs to another principal; what earlier steps read may be stale, so start over';
  return new GrantLost(message, { reason, scope, epoch });
}
