// Acquires or resumes a grant: the steps from the call of `grant()` or `resume()` until the caller gets the grant.

import { pause } from './clock.js';
import { findGrant } from './current.js';
import { AttemptReplaced, EpochError, GIVEN_UP, GrantLost, ScopeHeld, Unavailable, UsageError } from './errors.js';
import { ToolFence } from './gateway/mcp.js';
import { isSdkClient } from './gateway/sdks.js';
import type { Hold } from './hold.js';
import { addHold, holdsOf } from './holds.js';
import { type BarrierTarget, RAISE_BARRIER } from './lease.js';
import { advance, type Database } from './postgres/index.js';
import { onAbort } from './signals.js';
import { hasProperty } from './values.js';

/**
 * How long `acquire` waits for a scope to be released. It waits when an earlier block in this process is still
 * releasing the scope, and when it releases the scope itself after a failure.
 */
const RELEASE_MS = 3000;
/**
 * If a call to open a session got no answer, that call may still have acquired the scope. This is how long a
 * failed `acquire` then waits for the scope's release. A healthy cluster needs less time. After this time, the
 * release continues in the background.
 */
const DOUBT_MS = 250;
/**
 * How long `acquire` waits for an earlier block's transaction on the same scope to end. The driver may report
 * that end slightly after the commit has returned.
 */
const COMMIT_NOTICE_MS = 100;

/** Acquires the hold's scope and raises its barriers. After a failure, neither a wait nor a grant remains. */
export async function acquire(hold: Hold, signal: AbortSignal | undefined): Promise<void> {
  addHold(hold);
  const cancelled = Promise.withResolvers<undefined>();
  const stopListening = signal && onAbort(signal, () => cancelled.resolve(undefined));
  try {
    await Promise.race([take(hold), cancelled.promise]);
    signal?.throwIfAborted();
  } catch (error) {
    const { isOpen, mayHoldUnseen } = hold.session;
    await pause(isOpen ? RELEASE_MS : mayHoldUnseen ? DOUBT_MS : 0, { event: hold.end('before it was handed out') });
    throw error;
  } finally {
    stopListening?.();
  }
}

async function take(hold: Hold): Promise<void> {
  if (!hold.isStep) await untilEarlierBlocksEnd(hold);
  try {
    await hold.begin();
  } catch (error) {
    throw explained(hold, await hold.explain(error));
  }
  try {
    await raiseBarriers(hold);
  } catch (error) {
    throw await hold.explain(error);
  }
}

async function untilEarlierBlocksEnd(hold: Hold): Promise<void> {
  for (const earlier of holdsOf(hold.scope).filter(({ epoch }) => epoch > 0)) {
    if (earlier.state === 'kept') await pause(COMMIT_NOTICE_MS, { event: earlier.closed });
    if (earlier.state === 'closing') await pause(RELEASE_MS, { event: earlier.closed });
  }
  const unseen = holdsOf(hold.scope).filter(({ state, session }) => state === 'closing' && session.mayHoldUnseen);
  if (unseen.length > 0) await pause(RELEASE_MS, { event: Promise.all(unseen.map(({ closed }) => closed)) });
}

async function raiseBarriers(hold: Hold): Promise<void> {
  for (const listed of hold.session.request.barriers) {
    const target = isSdkClient(listed) ? ToolFence.of(listed) : listed;
    const isDatabase = !hasProperty(target, RAISE_BARRIER);
    await (isDatabase ? advance(hold, target as Database) : (target as BarrierTarget)[RAISE_BARRIER](hold));
    hold.progress();
    hold.signal.throwIfAborted();
  }
}

/** Rewords an acquire's error. The cluster's messages name sessions and request ids, which callers never see. */
function explained(hold: Hold, error: unknown): unknown {
  if (error instanceof AttemptReplaced || (error instanceof EpochError && error.reason === GIVEN_UP)) return error;
  if (hold.state !== 'open' && !hold.abandonment) return new UsageError('the client was closed during the wait');
  if (!(error instanceof EpochError)) return error;
  // The cluster has refused the handle, so no retry can succeed. Any later loss may be only this process's.
  if (hold.isStep && hold.session.certificate === '') return error;
  const scope = JSON.stringify(hold.scope);
  const detail = { reason: error.reason, scope: hold.scope };
  if (error instanceof GrantLost || error.reason === 'SESSION_EXPIRED') {
    // The caller's work has not begun, so this is a retryable error and not `GrantLost`.
    const cause = typeof error.detail.cause === 'string' ? error.detail.cause : 'its session or its epoch has ended';
    return new Unavailable(`the grant of ${scope} ended before it was handed out: ${cause}; try again`, detail);
  }
  if (!(error instanceof ScopeHeld)) return error;
  let state = error.reason === 'LOCK_DELAYED' ? "is in its last holder's lock delay" : 'has another holder';
  let step = 'try again later, or give more time, as in wait: "30s"';
  if (holdsOf(hold.scope).some((other) => other.state === 'kept')) {
    state = 'is kept for an open transaction that an earlier block of this process admitted';
    step = 'commit that first, or hold one grant around the whole transaction';
  } else if (findGrant(hold.scope)?.lost === false) {
    state = 'is held by the block that this call is in';
    step = 'use currentGrant() there';
  }
  return new ScopeHeld(`${scope} ${state}, after a wait of ${hold.session.request.waitMs} ms; ${step}`, detail);
}
