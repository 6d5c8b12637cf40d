// One attempt of a step of a run: its options, and the request with which it resumes the run's grant.
//
// The cluster gives a retry or a later step the next epoch, so every guard refuses a stuck attempt. Steps that run
// side by side share an epoch. When it ends, each of them *follows*: it repeats its request, and gets the current
// grant if it is still wanted.

import { hash, randomInt } from 'node:crypto';
import type { Cluster } from './cluster.js';
import { AttemptReplaced, EpochError, GrantLost, nodeTooOld, upgradeStep, UsageError } from './errors.js';
import type { Handle } from './handle.js';
import { lossFor } from './keepalive/cell.js';
import type { Lease } from './lease.js';
import type { Granted } from './opening.js';
import type { ResumeOptions } from './options.js';
import type { Call } from './transport/pool.js';
import { checkHolder, checkOptions, hasProperty, kindOf, text, whole } from './values.js';

const OPTIONS = ['step', 'attempt', 'besideFrom', 'givenUp', 'holder', 'metadata', 'barriers', 'signal'];
/** The widest range that `randomInt` takes. */
const REQUEST_IDS = 2 ** 48;

/** The key of a client's method for this package's integrations, which renews a handle's grant if it is still held. */
export const RENEW_HANDLE = Symbol.for('epochd.renewHandle');

export interface Step {
  handle: Handle;
  position: number;
  attempt: number | undefined;
  besideFrom: number | undefined;
  givenUp: number[];
  holder: string | undefined;
  metadata: string | undefined;
  /** Tells the copies of this resume from another attempt's resume. */
  requestId: number;
}

export interface Resumed {
  grant: Granted;
}

export function stepOf(handle: Handle, options: ResumeOptions): Step {
  const { step, attempt, besideFrom, givenUp = [], holder, metadata } = Object(options) as Partial<ResumeOptions>;
  if (step === undefined || hasProperty(options, 'task')) {
    throw new UsageError(
      "a resume needs its step's position in the run, and takes no task; write { step: 1 }, and a higher number in " +
        'each later step. Build intents from g.runId or g.taskIntent(), as the epoch changes ' +
        upgradeStep('Number the steps of a run'),
    );
  }
  checkOptions('resume()', options, OPTIONS);
  if (!Array.isArray(givenUp)) throw new UsageError(`givenUp must be an array of positions, not ${kindOf(givenUp)}`);
  return {
    handle,
    position: whole('step', step, 1),
    attempt: attempt === undefined ? undefined : whole('attempt', attempt, 1),
    besideFrom: besideFrom === undefined ? undefined : whole('besideFrom', besideFrom, 1, step),
    givenUp: givenUp.map((position) => whole('givenUp', position, 1)),
    holder: holder === undefined ? undefined : checkHolder(holder),
    metadata: metadata === undefined ? undefined : text('metadata', metadata),
    requestId: randomInt(1, REQUEST_IDS),
  };
}

/** Applies to each step of a run. The check at a write would miss a step that only reads. */
export function requireNamedBarriers({ namesBarriers }: { namesBarriers: boolean }): void {
  if (namesBarriers) return;
  throw new UsageError(
    'each step of a run must name its barriers, or an earlier step or holder could write after its reads; give ' +
      "connect(), the block or Temporal's plugin barriers: [pool], or barriers: [] if the run reads only inside " +
      `guarded transactions ${upgradeStep('Name the barriers')}`,
  );
}

/** Refuses a step's intent id that is built from its epoch. */
export function requireStable({ isStep, firstEpoch, epoch }: Lease, intent: unknown): void {
  if (!isStep || typeof intent !== 'string') return;
  if (!intent.includes(String(firstEpoch)) && !intent.includes(String(epoch))) return;
  throw new UsageError(
    `the intent ${JSON.stringify(intent)} contains this step's epoch, which differs in the step's retry, so the ` +
      'retry would repeat the write; use g.taskIntent(), or build the id from g.runId ' +
      upgradeStep('Number the steps of a run'),
  );
}

/** Returns the step's request. With `follow`, the request changes nothing in the cluster. */
export function resumeCall(step: Step, { follow }: { follow: boolean }): Call {
  const { scope, sessionId, epoch, audience, signatures } = step.handle;
  const order = { step: step.position, attempt: step.attempt, beside_from: step.besideFrom, given_up: step.givenUp };
  const terms = { holder: step.holder, metadata: step.metadata, audience, signatures, follow };
  const body = { scope, session_id: sessionId, epoch, request_id: step.requestId, ...order, ...terms };
  return { method: 'POST', path: '/v1/resume', body };
}

/**
 * Releases the run's grant, and resolves to true, unless this attempt is no longer wanted. A stuck attempt may not know
 * that yet, and must not end the run under its successor.
 */
export async function releaseAsStep(cluster: Cluster, step: Step): Promise<boolean> {
  const unlessLost = (error: unknown) => {
    if (!lossFor(error)) throw error;
    return undefined;
  };
  for (;;) {
    const current = await cluster.call<Resumed>(resumeCall(step, { follow: true })).catch(unlessLost);
    if (!current) return false;
    const body = { scope: step.handle.scope, epoch: current.body.grant.epoch, session_id: step.handle.sessionId };
    if (await cluster.call({ method: 'POST', path: '/v1/release', body }).catch(unlessLost)) return true;
  }
}

/** Returns the id of the run that began with the handle's grant. It has the session's public hash, as in epoch-core. */
export function runIdOf({ sessionId, epoch }: Handle): string {
  return `${hash('sha256', `epochd session\0${sessionId}`, 'base64url')}.${epoch}`;
}

/** Returns the name that all attempts of the step share. */
export function taskOf({ handle, position }: Step): string {
  return `${runIdOf(handle)}/${position}`;
}

/** Builds the error of an attempt that the cluster no longer wants. `replacedBy` is a higher attempt, if known. */
export function stepReplaced({ handle: { scope }, position }: Step, replacedBy?: unknown): GrantLost {
  const message =
    `step ${position} of the run that holds ${JSON.stringify(scope)} is over: its retry or a later step has begun, ` +
    'or it was given up; stop, and leave the run to them. If steps run side by side, give them besideFrom';
  // eslint-disable-next-line @typescript-eslint/no-unsafe-class-instance-assignment -- It counts as a GrantLost.
  return new AttemptReplaced(message, { reason: 'ATTEMPT_REPLACED', scope, step: position, replaced_by: replacedBy });
}

/** Whether `error` is the cluster's word that a grant has ended. */
export function isGone(error: unknown): error is EpochError {
  return error instanceof EpochError && (error.reason === 'SESSION_EXPIRED' || error.reason === 'EPOCH_SUPERSEDED');
}

/** Rewords the cluster's refusal of a resume. Other errors are returned unchanged. */
export function refusalOf(step: Step, error: unknown): unknown {
  if (!(error instanceof EpochError)) return error;
  const { reason, detail } = error;
  if (reason === 'ATTEMPT_REPLACED') return stepReplaced(step, detail.attempt);
  // A node of version 0.2.0 lacks the route.
  if (reason === 'NOT_FOUND') return nodeTooOld('steps');
  if (!isGone(error)) return error;
  const { scope, epoch } = step.handle;
  const message =
    `the grant of ${JSON.stringify(scope)} at epoch ${epoch} cannot be resumed: it has expired, was released or ` +
    'replaced, or belongs to another principal; what earlier steps read may be stale, so start over';
  return new GrantLost(message, { reason, scope, epoch });
}
