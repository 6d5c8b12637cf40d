// A resource's trust: the newest bundle that chains back to its pinned root. A `Trust` never changes; adopting
// something returns a new one.
//
// Invariant: the trusted bundle is only ever replaced by a newer one, which the root key or a majority of its
// predecessor's nodes has signed. So the chain may come from anyone. Otherwise whoever serves it could add a key, or
// bring a retired one back.
//
// Invariant: with several pins, a bundle under a later pin replaces any bundle under an earlier one, and the earlier
// pins are then forgotten. Ranks are not compared across pins, because the thief of an old root key could have signed
// any rank.

import { type Bundle, compareRanks, rankText } from './bundle.js';
import { Invalid } from './invalid.js';
import { type Pin, type Pins, startingAt } from './pins.js';
import type { SignedBundle } from './signed-bundle.js';
import { checkDates, holdsAt, isLater, readStatement, type Statement } from './statement.js';

export class Trust {
  constructor(
    readonly pins: Pins,
    readonly signed?: SignedBundle,
    readonly statement?: Statement,
  ) {}

  /** The pin in use. */
  get pin(): Pin {
    return this.pins[0];
  }

  get bundle(): Bundle | undefined {
    return this.signed?.bundle;
  }

  /** Returns how far ahead the operator allows an epoch's time to be at `nowMs`, or 0 without a valid statement. */
  maxFutureMs(nowMs: number): number {
    return this.statement && holdsAt(this.statement, nowMs) ? (this.statement.maxFutureS ?? 0) * 1000 : 0;
  }

  /**
   * Verifies a chain, oldest bundle first, and adopts its newest bundle. Returns `this` if no bundle is new. A chain
   * under a later pin must be given from its first bundle.
   */
  withChain(chain: readonly SignedBundle[]): Trust {
    const newest = chain.at(-1)?.bundle;
    if (!newest) throw new Invalid('EmptyChain', 'the chain has no bundle; fetch it again');
    const pins = startingAt(this.pins, newest.root);
    if (pins && pins[0] !== this.pin) return new Trust(pins).withChain(chain);
    if (this.bundle && compareRanks(newest, this.bundle) < 0) {
      const cause = `the newest bundle offered is ${rankText(newest)}, ${rankText(this.bundle)} is trusted already`;
      throw new Invalid('Rollback', `${cause}; the node was rolled back or lags: ask another one`);
    }
    let last = this.signed;
    for (const signed of chain) {
      signed.checkCluster(this.pin.cluster);
      if (!last) {
        signed.checkFirst(this.pin.root);
      } else if (last === this.signed && compareRanks(signed.bundle, last.bundle) <= 0) {
        this.#checkNoFork(signed, last.bundle);
        continue;
      } else {
        signed.checkSuccessor(last.bundle, this.pin.root);
      }
      last = signed;
    }
    return last === this.signed ? this : new Trust(this.pins, last, this.statement);
  }

  /** Adopts an operator's statement for guards. Returns `this` if a later one is adopted already. */
  withStatement(text: string, nowMs: number): Trust {
    const statement = readStatement(text, this.pin);
    checkDates(statement, nowMs);
    if (statement.maxFutureS === undefined) {
      const cause = "a statement about the cluster's clock applies only to the cluster";
      throw new Invalid('ForTheCluster', `${cause}; send it to a node`);
    }
    return this.statement && !isLater(statement, this.statement) ? this : new Trust(this.pins, this.signed, statement);
  }

  #checkNoFork(offered: SignedBundle, current: Bundle): void {
    if (compareRanks(offered.bundle, current) < 0) return;
    // Compare the contents, because two payloads can spell one bundle differently.
    if (JSON.stringify(offered.bundle) === JSON.stringify(current)) return;
    // Verify the signatures first, so that a made-up text cannot be reported as a fork.
    offered.checkKnown(this.pin.root);
    const cause = `there are two different bundles ${rankText(current)}`;
    throw new Invalid('Fork', `${cause}; stop and call an operator: keys were stolen or disks rolled back`);
  }
}
