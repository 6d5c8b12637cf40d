// The error with which a block ends.

import { CallInDoubt, GrantLost } from './errors.js';
import type { Lease } from './lease.js';
import { causeOf, isDisconnect } from './postgres/index.js';

/** The block's own error comes first, unless it only wraps the loss or follows from it. */
export async function endingOf(lease: Lease, error: unknown): Promise<unknown> {
  const causes = new Set([error]);
  for (const found of causes) {
    const isEnding = found instanceof GrantLost || found instanceof CallInDoubt;
    if (isEnding && (found === error || isAbout(lease, found))) return found;
    // Stripe's SDK keeps the cause in `detail`.
    const { errors, detail } = Object(found) as Record<string, unknown>;
    for (const inner of [causeOf(found), errors, detail].flat()) causes.add(inner);
  }
  // Some SDKs drop an error's cause, and a caller that misses the doubt would repeat the call.
  const doubt = lease.callInDoubt;
  if (doubt) return new CallInDoubt(doubt.message, doubt.detail, { cause: error });
  if (isDisconnect(error)) {
    // The database may have learned of a successor before this worker has.
    if (!lease.loss()) await lease.certify().catch(() => undefined);
  } else if (!isAbort(error)) {
    return error;
  }
  const loss = lease.realLoss();
  if (!loss) return error;
  return new (loss.constructor as typeof GrantLost)(loss.message, loss.detail, { cause: error });
}

function isAbout(lease: Lease, ending: GrantLost | CallInDoubt): boolean {
  const { scope, epoch } = ending.detail;
  return (
    ending === lease.signal.reason || 'gateway' in ending.detail || (scope === lease.scope && epoch === lease.epoch)
  );
}

/** Many libraries answer an aborted signal with an error of their own, without its reason. */
function isAbort(error: unknown): boolean {
  const { name, message } = Object(error) as Partial<Error>;
  return /^(Abort|Cancel)/.test(name ?? '') || /^(request was )?aborted\.?$/i.test(message ?? '');
}
