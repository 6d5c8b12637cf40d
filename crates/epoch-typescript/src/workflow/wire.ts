// What a workflow and its activities exchange. The Python package has the same forms, so that a workflow in one
// language can run its steps in the other. Histories store these forms, so they must not change.

export const ACQUIRE = 'epochd.acquire';
export const RELEASE = 'epochd.release';
export const REISSUE = 'epochd.reissue';
/** The header of a step. It is a JSON list of `StepGrant`, outermost first. */
export const GRANTS_HEADER = 'epochd-grants';
/** The type of a step's failure if a handle comes from before the workflow's reset. Its detail is the step's run id. */
export const RUN_RESET = 'EpochdRunReset';

export function isOwnActivity(type: string): boolean {
  return type === ACQUIRE || type === RELEASE || type === REISSUE;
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

/** The argument of `REISSUE`. */
export interface Reissue extends Terms {
  handle: string;
}

/** The argument of `RELEASE`. The handle is null if the workflow has got none from `ACQUIRE`. */
export interface Release {
  scope: string;
  handle: string | null;
}

/** The result of `ACQUIRE` and `REISSUE`. */
export interface Issued {
  handle: string;
  /** The run whose activity made the handle. Workflow code cannot use its own run id, which a reset changes. */
  run_id: string;
}

export interface StepGrant extends Issued {
  scope: string;
}
