// What a workflow and its activities exchange. The Python package has the same forms, so that a workflow in one
// language can run its steps in the other. Histories store these forms, so they must not change.

import { upgradeStep } from '../errors.js';

export const ACQUIRE = 'epochd.acquire';
export const RELEASE = 'epochd.release';
/** An empty step. It moves the pending steps to an epoch without those that were given up. */
export const FENCE = 'epochd.fence';
/** Stays pending while a block is open. Each attempt sends one keepalive. */
export const RENEW = 'epochd.renew';
/** The type of the benign failure with which a renewal schedules the next one. */
export const RENEWED = 'EpochdRenewed';
/** The header of a step. It is a JSON list of `StepGrant`, outermost first. */
export const GRANTS_HEADER = 'epochd-grants';
/** The type of a step's failure if its position predates the workflow's reset. Its detail is the step's run id. */
export const RUN_RESET = 'EpochdRunReset';
export const OLD_RUN =
  'a worker with epochd 0.2 has served this run, and its steps have no positions; finish or terminate such runs, ' +
  `stop the old workers, and start a new run ${upgradeStep('Number the steps of a run')}`;

/** Whether an activity belongs to this package, and is no step. */
export function isOwnActivity(type: string): boolean {
  return type === ACQUIRE || type === RELEASE || type === RENEW;
}

/** Returns the task queue of `RENEW`, for the blocks whose `ACQUIRE` runs on `taskQueue`. */
export function renewalQueue(taskQueue: string): string {
  return `${RENEW}/${taskQueue}`;
}

/** The argument of `ACQUIRE`. */
export interface Terms {
  scope: string;
  ttl_ms: number;
  /** Null means no limit. */
  wait_ms: number | null;
  lock_delay_ms: number;
  metadata: string;
  audience: string[];
  signatures: number;
}

/** The argument of `RELEASE`. The handle is null if the workflow has got none from `ACQUIRE`. */
export interface Release {
  scope: string;
  handle: string | null;
}

/** The argument of `RENEW`. */
export interface Renewal {
  handle: string;
  ttl_ms: number;
}

/** The result of `ACQUIRE`. */
export interface Issued {
  /** Version 0.2 has the key `handle` instead. So a step fails if a worker of each version takes part in it. */
  run_handle?: string;
  /** The last run known to use the grant. Workflow code cannot use its own run id, which a reset changes. */
  run_id: string;
}

/** A step's place in its block, as `client.resume` takes it. */
export interface Position {
  step: number;
  beside_from: number;
  given_up: number[];
}

export interface StepGrant extends Issued {
  scope: string;
  position: Position;
}
