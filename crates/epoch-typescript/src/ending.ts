// Chooses the error that a grant's block throws.

import { CallInDoubt, type EpochError, fromGateway, GrantLost } from './errors.js';
import type { Lease } from './lease.js';
import { causeOf, isDisconnect } from './postgres/index.js';

/** Returns the block's own `error`, unless that error only wraps the grant's loss or was caused by the loss. */
export async function endingOf(lease: Lease, error: unknown): Promise<unknown> {
  const causes = new Set([error]);
  for (const found of causes) {
    const isEnding = found instanceof GrantLost || found instanceof CallInDoubt;
    if (isEnding && (found === error || isAbout(lease, found))) return found;
    // Stripe's SDK keeps the cause in `detail`.
    const { errors, detail } = Object(found) as Record<string, unknown>;
    for (const inner of [causeOf(found), errors, detail].flat()) causes.add(inner);
  }
  // Some SDKs drop an error's cause. A caller that does not see `CallInDoubt` would repeat the call.
  const doubt = lease.gatewayCalls.failure;
  if (doubt) return new (doubt.constructor as typeof EpochError)(doubt.message, doubt.detail, { cause: error });
  if (isDisconnect(error)) {
    // A successor may have ended the connection before this worker learned of its loss, so check with the cluster.
    if (!lease.loss()) await lease.certify().catch(() => undefined);
  } else if (!isAbort(error)) {
    return error;
  }
  const loss = lease.realLoss();
  if (!loss) return error;
  return new (loss.constructor as typeof GrantLost)(loss.message, loss.detail, { cause: error });
}

/**
 * Fails a step that has left a tool call without an answer. The step's retry repeats the call under the same intent.
 * If the step succeeded, the model would repeat the call in another step, as a new action.
 */
export function requireAnswers(lease: Lease): void {
  const [tool] = lease.gatewayCalls.awaited.values();
  if (tool === undefined) return;
  const message =
    `the step's call of the tool ${JSON.stringify(tool)} got no answer, and may still run; ` +
    "retry the step, and raise the call's time-out if this recurs";
  throw fromGateway('mcp', 'CALL_IN_FLIGHT', message);
}

function isAbout(lease: Lease, ending: GrantLost | CallInDoubt): boolean {
  const { scope, epoch } = ending.detail;
  return (
    ending === lease.signal.reason || 'gateway' in ending.detail || (scope === lease.scope && epoch === lease.epoch)
  );
}

/** Recognises the errors that libraries throw for an aborted signal in place of the signal's reason. */
function isAbort(error: unknown): boolean {
  const { name, message } = Object(error) as Partial<Error>;
  return /^(Abort|Cancel)/.test(name ?? '') || /^(request was )?aborted\.?$/i.test(message ?? '');
}
