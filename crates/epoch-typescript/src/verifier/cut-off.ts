// Decides whether a follower has reason to doubt that its pin is still the cluster's.
//
// A *rival* is a chain of the same cluster under a root key that no pin names, with a signing key that the follower
// lacks. It may come from a real restore, which has voided the trusted keys, or from a trial. A follower that is in
// doubt and gets no proof of a quorum is cut off.
//
// Invariant: no answer from before the rival ends the doubt, because a node that a restore left behind still serves
// such answers.

import { wallMs } from '../clock.js';
import { type Bundle, compareRanks } from './bundle.js';
import { decode } from './encoding.js';
import type { Trust } from './trust.js';

/** What this process has seen of rivals. */
export class Rivals {
  #last: Bundle | undefined;
  /** When the last rival was seen, or else when the process started. */
  #seenMs = wallMs();

  /**
   * Records a rival's newest bundle, and returns whether it casts doubt on the trust. One that ranks below the
   * trusted bundle does not: it has a root key that the cluster has replaced.
   */
  record(rival: Bundle, { bundle }: Trust): boolean {
    if (bundle && compareRanks(rival, bundle) < 0) return false;
    this.#last = rival;
    this.#seenMs = wallMs();
    return true;
  }

  /** Whether a fetch that changed the trust has ended the doubt, by a bundle that is not from before the rival. */
  areOutdated(before: Trust, { bundle, pin }: Trust): boolean {
    if (!bundle || bundle === before.bundle) return false;
    // A process that was restarted without a bundle, perhaps with the right pin, knows no more than a new one.
    const outranks = this.#last ? compareRanks(bundle, this.#last) >= 0 : !before.bundle;
    return outranks || pin !== before.pin || bundle.iat * 1000 > this.#seenMs;
  }
}

/** Whether `proof` is the answer to `challenge` of a node whose newest bundle is `bundle`, and which has a quorum. */
export function isQuorumProof(bundle: Bundle, challenge: string, proof: string): boolean {
  const { cluster, root, incarnation, sequence, keys } = bundle;
  const text = `epochd-quorum-1 ${cluster} ${root.id} ${incarnation} ${sequence} ${challenge}`;
  const signature = decode(proof);
  return signature !== undefined && keys.some(({ key }) => key.hasSigned(text, signature));
}
