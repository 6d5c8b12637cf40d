// Acquires or resumes a grant: the steps from the call of `grant()` or `resume()` until the caller gets the grant.

import { nowMs, pause } from './clock.js';
import { findGrant } from './current.js';
import { AttemptReplaced, type Detail, EpochError, GIVEN_UP, GrantLost, nodeTooOld } from './errors.js';
import { ScopeHeld, Unavailable, UsageError } from './errors.js';
import { ToolFence } from './gateway/mcp.js';
import { isSdkClient } from './gateway/sdks.js';
import type { Hold } from './hold.js';
import { addHold, holdsOf, moveHold } from './holds.js';
import { type BarrierTarget, RAISE_BARRIER } from './lease.js';
import { advance, type Database } from './postgres/index.js';
import type { ScopeSet } from './scope-set.js';
import type { GrantRequest } from './settings.js';
import { onAbort } from './signals.js';
import { Outage } from './transport/try.js';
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

/** The holds of one acquire, in the order of its scopes. */
export type Holds = [Hold, ...Hold[]];

/** The session ended before the caller got the grant. The caller's work has not begun, so this is no `GrantLost`. */
class SessionEnded extends Unavailable {}

/**
 * Acquires the hold's scopes and raises their barriers. After a failure, neither a wait nor a grant remains. If the
 * request is to queue again in a new session, the result is the failure that ended this one.
 */
export async function acquire(hold: Hold, signal: AbortSignal | undefined): Promise<Holds | Unavailable> {
  addHold(hold);
  const holds: Holds = [hold];
  const cancelled = Promise.withResolvers<undefined>();
  const stopListening = signal && onAbort(signal, () => cancelled.resolve(undefined));
  try {
    await Promise.race([take(holds), cancelled.promise]);
    signal?.throwIfAborted();
    return holds;
  } catch (error) {
    const { isOpen, mayHoldUnseen, request, path } = hold.session;
    const event = Promise.all(holds.map((each) => each.end('before it was handed out')));
    await pause(isOpen ? RELEASE_MS : mayHoldUnseen ? DOUBT_MS : 0, { event });
    if (isOpen) request.lapsedPaths?.push(path);
    if (error instanceof SessionEnded && request.waitMs > 0) return error;
    if (error instanceof Outage && request.waitMs === Infinity && hold.epoch === 0) return error;
    throw error;
  } finally {
    stopListening?.();
  }
}

async function take(holds: Holds): Promise<void> {
  const [first] = holds;
  if (!first.isStep) await untilEarlierBlocksEnd(first.session.request);
  try {
    await first.begin();
    moveHold(first);
    for (const hold of first.split()) {
      addHold(hold);
      holds.push(hold);
    }
  } catch (error) {
    throw explained(first, await first.explain(error));
  }
  for (const hold of holds) {
    try {
      await raiseBarriers(hold);
    } catch (error) {
      throw await hold.explain(error);
    }
  }
}

async function untilEarlierBlocksEnd({ scope, anyOf, allOf, waitMs }: GrantRequest): Promise<void> {
  // In a busy pool, some block is always ending. A wait for a set joins the queue at once, to keep its turn.
  if (anyOf && waitMs > 0) return;
  const earlier = () => (anyOf?.scopes ?? allOf ?? [scope]).flatMap(holdsOf);
  const untilClosed = async (hold: Hold) => {
    if (hold.state === 'kept') await pause(COMMIT_NOTICE_MS, { event: hold.closed });
    if (hold.state === 'closing') await pause(RELEASE_MS, { event: hold.closed });
  };
  const ending = earlier().filter(({ epoch, state }) => epoch > 0 && state !== 'open');
  if (ending.length > 0) await Promise.all(ending.map(untilClosed));
  const unseen = earlier().filter(({ state, session }) => state === 'closing' && session.mayHoldUnseen);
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
  const { request, cell } = hold.session;
  // The package has checked the set. An old node refuses the unknown field, or drops it and then misses `scope`.
  if (request.anyOf && /^(acquire\.)?(any_of|scope)$/.test(String(error.detail.field))) return nodeTooOld('sets');
  if (error.detail.field === 'forget_attempt') return nodeTooOld('steps');
  if (error instanceof ScopeHeld) return scopeHeld(request, error.detail);
  if (!(error instanceof GrantLost) && error.reason !== 'SESSION_EXPIRED') return error;
  const cause = typeof error.detail.cause === 'string' ? error.detail.cause : 'its session or its epoch has ended';
  const wanted = request.anyOf && hold.epoch === 0 ? `one of ${nameOf(request.anyOf)}` : JSON.stringify(hold.scope);
  const hasLapsed = error.reason === 'SESSION_EXPIRED' && cell.loss(nowMs()) !== 'denied';
  const message = `the grant of ${wanted} ended before it was handed out: ${cause}; try again`;
  return new (hasLapsed ? SessionEnded : Unavailable)(message, { reason: error.reason, scope: hold.scope });
}

/** Words the cluster's refusal of a taken scope, or the end of a wait. */
export function scopeHeld(request: GrantRequest, refusal: Detail): ScopeHeld {
  const { reason, holder } = refusal;
  const waited = request.allOf ? 'so none of the scopes was acquired' : `after a wait of ${request.waitMs} ms`;
  let step = request.allOf ? 'try again later' : 'try again later, or give more time, as in wait: "30s"';
  if (request.anyOf) return new ScopeHeld(`${nameOf(request.anyOf)}: all are taken, ${waited}; ${step}`, { reason });
  const scope = typeof refusal.scope === 'string' ? refusal.scope : request.scope;
  let state = holder === undefined ? 'has another holder' : `has another holder, ${JSON.stringify(holder)}`;
  if (reason === 'LOCK_DELAYED') state = "is in its last holder's lock delay";
  if (holdsOf(scope).some((other) => other.state === 'kept')) {
    state = 'is kept for an open transaction that an earlier block of this process admitted';
    step = 'commit that first, or hold one grant around the whole transaction';
  } else if (findGrant(scope)?.lost === false) {
    state = 'is held by the block that this call is in';
    step = 'use currentGrant() there';
  }
  const detail = holder === undefined ? { reason, scope } : { reason, scope, holder };
  return new ScopeHeld(`${JSON.stringify(scope)} ${state}, ${waited}; ${step}`, detail);
}

function nameOf({ first, scopes }: ScopeSet): string {
  return scopes.length > 1 ? `${JSON.stringify(first)} and ${scopes.length - 1} more` : JSON.stringify(first);
}
