// Words the loss of a grant.

import { GrantLost } from './errors.js';
import type { Loss } from './keepalive/cell.js';
import type { Held } from './keepalive/renewal.js';

const CAUSES: Record<Exclude<Loss, 'replaced'>, string> = {
  expired: 'the cluster no longer has its session',
  lapsed: 'no keepalive was acknowledged within its TTL',
  stalled: 'progress() was not called within its stall limit',
  denied: 'its keepalives were denied for its TTL: the token has expired, was removed, or has no permission',
  superseded: 'it was revoked, or followed by a higher epoch',
};

export function grantLost({ scope, epoch }: Held, loss: keyof typeof CAUSES, { hasThread = true }): GrantLost {
  let cause = CAUSES[loss];
  if (loss === 'lapsed' && !hasThread) cause += " (without keepalive: 'thread', a blocked event loop sends none)";
  return new GrantLost(
    `the grant of ${JSON.stringify(scope)} at epoch ${epoch} is lost: ${cause}; ` +
      'stop, and save unwritten work outside the scope',
    { reason: loss === 'superseded' ? 'EPOCH_SUPERSEDED' : 'SESSION_EXPIRED', scope, epoch, cause },
  );
}
