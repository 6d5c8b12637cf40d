// What the database drivers and the gateway's helpers see of a grant. Users do not.

import type { TaskAttempt } from './attempts/task.js';
import type { CallInDoubt, GrantLost } from './errors.js';

/** One object for each grant. It may come from another copy of the package. */
export interface Lease {
  readonly scope: string;
  readonly epoch: number;
  readonly incarnation: string;
  readonly holder: string;
  /** One object for all grants of a job's function. Older copies of the package have none. */
  readonly attempt?: TaskAttempt | undefined;
  /** The schema of the PostgreSQL guard: lower-case letters, digits and `_`, without quotes. */
  readonly guardSchema: string;
  /** Aborts when `loss` is first defined. */
  readonly signal: AbortSignal;
  /** The call to a gateway that has ended this block's writes. The block's end throws it. */
  callInDoubt: CallInDoubt | undefined;
  /** For tests of a late writer: only a guard's refusal and the block's end count as a loss. */
  isUnaware: boolean;
  /** The loss of a grant that has outlived its attempt. Even an admitted transaction must not commit then. */
  readonly abandonment?: GrantLost | undefined;

  /** The newest certificate, also after a loss. */
  certificate(): string;
  /** A new proof of possession, if the grant has a key. */
  proof(method: string, url: string, certificate: string): string | undefined;
  /** Gets a fresh certificate, and keeps it. Throws `GrantLost` if the grant is not current. */
  certify(): Promise<string>;
  /** As `certify`, but the certificate answers a guard's challenge, and is not kept. */
  answer(challenge: string): Promise<string>;
  /** The trust bundles as JSON, as `epochctl key bundle` prints them. */
  fetchChain(): Promise<string>;

  /** Why the grant is lost, by the clock at this moment. The block's end counts as a loss. */
  loss(): GrantLost | undefined;
  /** As `loss`, but the block's end does not count. */
  realLoss(): GrantLost | undefined;
  /** Reports a guard's refusal, which then explains the loss. */
  lose(cause: GrantLost): void;
  progress(): void;
  /** Keeps the scope after the block's end until `ended` settles. The end does not wait for that. */
  keepFor(ended: Promise<unknown>): void;
  /** Ends the block. `when` completes "the grant was released". It never rejects. */
  end(when: string): Promise<void>;
}

export const RAISE_BARRIER: unique symbol = Symbol.for('epochd.raiseBarrier');

/** An entry of `barriers` that is not a database. */
export interface BarrierTarget {
  [RAISE_BARRIER](lease: Lease): Promise<void>;
}
