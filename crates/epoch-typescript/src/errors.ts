// The package's errors, and the one mapping from reasons to them.
//
// The `_Name` members exist only as types. Without them the classes would have one shape, and
// TypeScript would narrow an error to `never` after the first `instanceof` that fails.

/** The fields of a refusal, as the cluster or a guard named them, such as `scope` and `fence_epoch`. */
export type Detail = Readonly<Record<string, unknown>>;

/** The reason of a `GrantLost` whose cause is that the job system has given up the attempt. */
export const GIVEN_UP = 'ATTEMPT_GIVEN_UP';

/** Returns the words that end the error of a program which was written for an earlier version. */
export function upgradeStep(title: string): string {
  return `(upgrade step "${title}" in the changelog of 0.3.0)`;
}

const KINDS = Symbol.for('epochd.error.kinds');

/** The base class of the package's errors. Each message says what happened and what to do next. */
export class EpochError extends Error {
  /** The names of this class and of every class that it counts as. A minifier would change the real class names. */
  protected static readonly kinds: string[] = ['EpochError'];
  /** Whether the same call can succeed later. */
  readonly retryable: boolean = false;
  /** The stable name of the cause, such as `EPOCH_SUPERSEDED`, if there is one. */
  readonly reason: string | undefined;
  readonly detail: Detail;

  constructor(message: string, detail: Detail = {}, options?: { cause?: unknown }) {
    super(message, options);
    const { kinds } = this.constructor as typeof EpochError;
    Object.defineProperty(this, KINDS, { value: kinds });
    Object.defineProperty(this, 'name', { value: kinds[0], writable: true, configurable: true });
    this.reason = typeof detail.reason === 'string' ? detail.reason : undefined;
    this.detail = detail;
  }

  /** Matches by name, because `Superseded` has two parents, and a process may have two copies of the package. */
  static override [Symbol.hasInstance](value: unknown): boolean {
    if (!Object.hasOwn(this, 'kinds')) return Function.prototype[Symbol.hasInstance].call(this, value);
    return kindsOf(value).includes(this.kinds[0]);
  }
}

/**
 * Returns the class names that `value` counts as. If an `await using` block throws, and its disposal throws a
 * loss too, the runtime wraps both in a `SuppressedError`. That wrapper gets the loss's kinds and fields, so
 * that a handler for `GrantLost` still works.
 */
function kindsOf(value: unknown): unknown[] {
  const found = Object(value) as { [KINDS]?: unknown[]; name?: unknown; error?: Error };
  if (found.name !== 'SuppressedError') return found[KINDS] ?? [];
  const kinds = kindsOf(found.error);
  if (kinds.length > 0) Object.assign(found, found.error, { message: found.error?.message });
  return kinds;
}

/** The call was used wrongly: an argument is invalid, or a connection is in the wrong state. */
export class UsageError extends EpochError {
  protected static override readonly kinds = ['UsageError', ...EpochError.kinds];
  declare readonly _UsageError: never;
}

/** The cluster did not answer within the deadline, or is at one of its limits. */
export class Unavailable extends EpochError {
  protected static override readonly kinds = ['Unavailable', ...EpochError.kinds];
  declare readonly _Unavailable: never;
  override readonly retryable = true;
}

/** Another holder had the scope for the whole wait. */
export class ScopeHeld extends EpochError {
  protected static override readonly kinds = ['ScopeHeld', ...EpochError.kinds];
  declare readonly _ScopeHeld: never;
  override readonly retryable = true;
  /** The scope's holder. It is undefined after a wait, for a set, and if the caller may not read the scope. */
  readonly holder = this.detail.holder as string | undefined;
}

/** A watch cannot go on, because the events after its cursor are gone. List, and watch after the list's cursor. */
export class EventsMissed extends EpochError {
  protected static override readonly kinds = ['EventsMissed', ...EpochError.kinds];
  declare readonly _EventsMissed: never;
}

/** The cluster cannot authenticate this client, or the client has no permission for the scope. */
export class Denied extends EpochError {
  protected static override readonly kinds = ['Denied', ...EpochError.kinds];
  declare readonly _Denied: never;
}

/** The database's guard is not installed, not pinned, too old, or closed to this role. */
export class NotReady extends EpochError {
  protected static override readonly kinds = ['NotReady', ...EpochError.kinds];
  declare readonly _NotReady: never;
}

/** Another worker may hold the scope now. Stop, and write nothing more under this grant. */
export class GrantLost extends EpochError {
  protected static override readonly kinds = ['GrantLost', ...EpochError.kinds];
  declare readonly _GrantLost: never;
}

/** The body of an HTTP refusal, as `application/problem+json`. */
export interface Problem {
  status: number;
  reason: string;
  detail: string;
  /** Only `EPOCH_SUPERSEDED` has this member. */
  intent_recorded?: boolean;
}

/** A refusal as an HTTP answer, from which a worker's `Gateway` rebuilds the error. */
export interface HttpAnswer {
  readonly status: number;
  readonly headers: Record<string, string>;
  /** The body, to be sent as JSON. */
  readonly problem: Problem;
}

/** The HTTP status of each reason that a `Refused` can have. epoch-gateway sends the same. */
const HTTP_STATUS = new Map([
  ['ATTEMPT_REPLACED', 412],
  ['CALL_IN_FLIGHT', 409],
  ['CERTIFICATE_INVALID', 401],
  ['EPOCH_FORKED', 409],
  ['EPOCH_SUPERSEDED', 412],
  ['INCARNATION_VOID', 412],
  ['INTENT_REUSED', 422],
  ['INVALID_ARGUMENT', 400],
  ['NOT_FORWARDED', 503],
  ['REVISION_MISMATCH', 412],
]);

function problemOf({ reason = 'INTERNAL', message, detail }: EpochError): Problem {
  const text = message.startsWith(`${reason}: `) ? message.slice(reason.length + 2) : message;
  const problem = { status: HTTP_STATUS.get(reason) ?? 500, reason, detail: text };
  return reason === 'EPOCH_SUPERSEDED' ? { ...problem, intent_recorded: Boolean(detail.intent_recorded) } : problem;
}

function headersOf({ reason }: Problem): Record<string, string> {
  const headers = { 'content-type': 'application/problem+json', 'epoch-reason': reason };
  return reason === 'CALL_IN_FLIGHT' || reason === 'NOT_FORWARDED' ? { ...headers, 'retry-after': '1' } : headers;
}

function answerOf(error: EpochError): HttpAnswer {
  const problem = problemOf(error);
  return { status: problem.status, headers: headersOf(problem), problem };
}

/** A guard or a verifier refused the write. Nothing of the transaction is stored. */
export class Refused extends EpochError {
  protected static override readonly kinds = ['Refused', ...EpochError.kinds];
  declare readonly _Refused: never;
  /** Whether the refusal is in the guard's table of refusals. */
  recorded = false;
  /** The intent id and the payload of the refused write. */
  intent: string | undefined;
  payload: string | Uint8Array | undefined;
  /** What a resource answers. It is nested, because Express would send an uncaught error's `status` and `headers`. */
  readonly http: HttpAnswer = answerOf(this);
}

/** A guard has seen a later holder. Save unwritten work elsewhere. This error is also a `GrantLost`. */
export class Superseded extends Refused {
  protected static override readonly kinds = ['Superseded', 'GrantLost', ...Refused.kinds];
  declare readonly _Superseded: never;
  declare readonly _GrantLost: never;
  /** Whether the refused write's intent had already taken effect, in which case the write needs no saving. */
  readonly intentRecorded: boolean = Boolean(this.detail.intent_recorded);
}

/**
 * A higher attempt of the task, or a later step of the run, has begun. Stop, and do not acknowledge the job. This
 * error is also a `GrantLost`.
 *
 * After a loss, the block's end and `g.transaction` query the cluster for up to 3 s to detect this cause.
 * `g.check()`, `g.signal`, `g.admit` and gateways report the plain loss at once.
 */
export class AttemptReplaced extends Superseded {
  protected static override readonly kinds = ['AttemptReplaced', ...Superseded.kinds];
  declare readonly _AttemptReplaced: never;
  /** The higher attempt's number. It is undefined for a step that is over. */
  readonly replacedBy = this.detail.replaced_by as number | undefined;
}

/** The cluster was restored from a backup after it issued this grant. This error is also a `GrantLost`. */
export class IncarnationVoid extends Refused {
  protected static override readonly kinds = ['IncarnationVoid', 'GrantLost', ...Refused.kinds];
  declare readonly _IncarnationVoid: never;
  declare readonly _GrantLost: never;
}

/**
 * Two grants have the same epoch, because the cluster's disks were rolled back. Call an operator. This error
 * is also a `GrantLost`.
 */
export class EpochForked extends Refused {
  protected static override readonly kinds = ['EpochForked', 'GrantLost', ...Refused.kinds];
  declare readonly _EpochForked: never;
  declare readonly _GrantLost: never;
}

/** The certificate does not verify, or is for another scope. */
export class CertificateInvalid extends Refused {
  protected static override readonly kinds = ['CertificateInvalid', ...Refused.kinds];
  declare readonly _CertificateInvalid: never;
}

/** The intent id was used before with another payload. */
export class IntentReused extends Refused {
  protected static override readonly kinds = ['IntentReused', ...Refused.kinds];
  declare readonly _IntentReused: never;
}

/** The scope is not at the expected revision. Read again and redo the change. */
export class RevisionMismatch extends Refused {
  protected static override readonly kinds = ['RevisionMismatch', ...Refused.kinds];
  declare readonly _RevisionMismatch: never;
}

/** The gateway is still waiting for an earlier call: one with the same intent, or one from an earlier holder. */
export class CallInFlight extends Refused {
  protected static override readonly kinds = ['CallInFlight', ...Refused.kinds];
  declare readonly _CallInFlight: never;
  override readonly retryable = true;
}

/** This call, or an earlier call that blocks it, may have taken effect. Do not repeat the action by other means. */
export class CallInDoubt extends EpochError {
  protected static override readonly kinds = ['CallInDoubt', ...EpochError.kinds];
  declare readonly _CallInDoubt: never;
  /** The call's id, to pass to `epoch-gateway resolve`. */
  readonly call = this.detail.call as string | undefined;
}

/** The gateway cannot serve now, and has sent nothing to its upstream. */
export class NotForwarded extends Unavailable {
  protected static override readonly kinds = ['NotForwarded', ...Unavailable.kinds];
  declare readonly _NotForwarded: never;
}

/** A verifier has no valid trust bundle. This error is a `Refused`, and also a `NotForwarded`. */
export class CannotVerify extends Refused {
  protected static override readonly kinds = ['CannotVerify', 'NotForwarded', 'Unavailable', ...Refused.kinds];
  declare readonly _CannotVerify: never;
  declare readonly _NotForwarded: never;
  declare readonly _Unavailable: never;
  override readonly retryable = true;
}

/** A stored fence is not a text that `admit` has returned. The fault is the resource's, so this is no `Refused`. */
export class FenceDamaged extends EpochError {
  protected static override readonly kinds = ['FenceDamaged', ...EpochError.kinds];
  declare readonly _FenceDamaged: never;
}

const BY_REASON = new Map<unknown, typeof EpochError>([
  ['CALL_IN_DOUBT', CallInDoubt],
  ['CALL_IN_FLIGHT', CallInFlight],
  ['CERTIFICATE_INVALID', CertificateInvalid],
  ['CLOCK_UNTRUSTED', Unavailable],
  ['EPOCH_FORKED', EpochForked],
  ['EPOCH_SUPERSEDED', Superseded],
  ['GRANT_LIMIT', Unavailable],
  ['INCARNATION_VOID', IncarnationVoid],
  ['INTENT_REQUIRED', UsageError],
  ['INTENT_REUSED', IntentReused],
  ['INVALID_ARGUMENT', UsageError],
  ['LOCK_DELAYED', ScopeHeld],
  ['NOT_FORWARDED', NotForwarded],
  ['NOT_READY', NotReady],
  ['OVERLOADED', Unavailable],
  ['PERMISSION_DENIED', Denied],
  ['QUEUE_FULL', Unavailable],
  ['RATE_LIMITED', Unavailable],
  ['RECORD_LIMIT', Unavailable],
  ['REVISION_MISMATCH', RevisionMismatch],
  ['SCOPE_HELD', ScopeHeld],
  ['SESSION_LIMIT', Unavailable],
  ['TOO_LARGE', UsageError],
  ['UNAUTHENTICATED', Denied],
  ['WAIT_EXPIRED', ScopeHeld],
  ['WAIT_LIMIT', Unavailable],
  ['WRONG_CLUSTER', Unavailable],
]);

/** Builds the error for a node that lacks `feature`. */
export function nodeTooOld(feature: string): EpochError {
  const message = `a node is too old for ${feature}; upgrade the nodes, and run \`epochctl version raise --to 6\``;
  return new EpochError(message, { reason: 'UNIMPLEMENTED' });
}

/** Builds the error for a refusal that has the PostgreSQL guard's fields: `reason`, `message` and `next_step`. */
export function fromDetail(detail: Detail): EpochError {
  const Kind = BY_REASON.get(detail.reason) ?? EpochError;
  let message = String(detail.message);
  if (typeof detail.next_step === 'string' && !message.includes(detail.next_step)) {
    message += `; ${detail.next_step}`;
  }
  if (Kind === Superseded) {
    message += detail.intent_recorded
      ? '; this write is already stored: save only what came after it'
      : '; nothing of this transaction is stored: save its content outside the scope';
  }
  const isRefusal = Object.getPrototypeOf(Kind) === Refused;
  return new Kind(isRefusal ? `${String(detail.reason)}: ${message}` : message, detail);
}

/** Builds the error for a gateway's refusal. No other error has `gateway` in its `detail`. */
export function fromGateway(gateway: string, reason: string, message: string, detail: Detail = {}): EpochError {
  const Kind = BY_REASON.get(reason) ?? EpochError;
  return new Kind(`${reason}: ${message}`, { ...detail, reason, gateway });
}
