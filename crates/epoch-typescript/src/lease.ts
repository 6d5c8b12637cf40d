// The internal view of a grant, which the database drivers and the gateway helpers use.

import type { TaskAttempt } from './attempts/task.js';
import type { GrantLost } from './errors.js';
import type { BlockCalls } from './gateway/block-calls.js';
import type { ChainDocuments } from './trust-chain.js';

/** There is one `Lease` for each grant. It may come from another copy of the package. */
export interface Lease {
  readonly scope: string;
  /** The current epoch. It rises when a step follows. Read it together with `certificate()`. */
  readonly epoch: number;
  /** The epoch with which the block began. */
  readonly firstEpoch: number;
  readonly incarnation: string;
  readonly holder: string;
  /** The attempt that encloses the grant or the step. All grants of one run of a job's function share this object. */
  readonly attempt: TaskAttempt | undefined;
  /** Whose uses of an intent count together: the attempt of the step or the job, or else the block. */
  readonly intentUser: object;
  /** The name from which `taskIntent` derives: the step's, or else the attempt's. */
  readonly task: string | undefined;
  /** Whether a step has resumed the grant. */
  readonly isStep: boolean;
  /** Whether the block's retry may get another task, as a local activity's can on Temporal. */
  readonly hasUnstableTask: boolean;
  /** False if the user has waived the rule that a write needs a barrier in its database. */
  readonly needsBarriers: boolean;
  /** The schema of the PostgreSQL guard: lower-case letters, digits and `_`, without quotes. */
  readonly guardSchema: string;
  /** A signal that aborts as soon as `loss()` returns an error. */
  readonly signal: AbortSignal;
  readonly gatewayCalls: BlockCalls;
  /** Set by tests that simulate a late writer. Only a guard's refusal or the block's end then counts as a loss. */
  isUnaware: boolean;
  /** Set if the grant has outlived its attempt. Even an admitted transaction must not commit after that. */
  readonly abandonment?: GrantLost | undefined;
  /**
   * Aborts with the `abandonment` when the job system gives up the attempt. Open transactions then roll back at once.
   */
  readonly dismissal?: AbortSignal | undefined;

  /** Returns the newest certificate, even after a loss. */
  certificate(): string;
  /** A new proof of possession, if the grant has a key. */
  proof(method: string, url: string, certificate: string): string | undefined;
  /** Gets a fresh certificate, and keeps it. Throws `GrantLost` if the grant is not current. */
  certify(): Promise<string>;
  /** Gets a certificate that answers a guard's challenge. Unlike `certify`, it does not keep the certificate. */
  answer(challenge: string): Promise<string>;
  /** The trust bundles as JSON, as `epochctl key bundle` prints them. */
  fetchChain(): Promise<string>;
  /** The cached trust bundles, if any are known. */
  currentChain(): Promise<ChainDocuments | undefined>;

  /** Reads the clock, and returns the loss if the grant is lost. The block's end counts as a loss. */
  loss(): GrantLost | undefined;
  /** Returns the loss as `loss` does, except that the block's end does not count. */
  realLoss(): GrantLost | undefined;
  /** Marks the grant as lost, with a guard's refusal as the cause. */
  lose(cause: GrantLost): void;
  progress(): void;
  /**
   * Call this after a resource has refused `refusedEpoch` as superseded, and before `lose`. Resolves to true if this is
   * a step that goes on under a higher epoch: repeat the call then. Otherwise the refusal stands.
   */
  follow(refusedEpoch: number): Promise<boolean>;
  /** Tells the grant's attempt that a guard replayed a write, or that the write may have taken effect. */
  recordWrite(intent: string, isReplayed: boolean): void;
  /** Keeps the scope held until `ended` settles, even after the block's end. `end` does not wait for `ended`. */
  keepFor(ended: Promise<unknown>): void;
  /** Ends the block, and never rejects. `when` completes the message "the grant was released ...". */
  end(when: string): Promise<void>;
}

export const RAISE_BARRIER: unique symbol = Symbol.for('epochd.raiseBarrier');

/** An entry of `barriers` that is not a database. */
export interface BarrierTarget {
  [RAISE_BARRIER](lease: Lease): Promise<void>;
}
