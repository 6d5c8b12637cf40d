// A signed trust bundle, and the rules for who must sign it.

import { type Bundle, compareRanks, findKey, nodeCount, nodesAmong, parseBundle, rankText } from './bundle.js';
import { Invalid } from './invalid.js';
import { BUNDLE, bytesOf, checkSignature, hasCanonicalHeader, parseSigned, type Part, wrongSignature } from './jws.js';
import type { Key } from './key.js';

const SIGNATURE_BYTES = 64;

export class SignedBundle {
  readonly bundle: Bundle;
  readonly #parts: Part[];

  /** Parses a signed text, without verifying its signatures. */
  constructor(readonly text: string) {
    const { parts, payload } = parseSigned(BUNDLE, text);
    for (const part of parts) {
      // Nodes store bundles without their headers, so they could not pass on a signature over another header.
      if (!hasCanonicalHeader(BUNDLE, part)) {
        const cause = 'a header of the bundle is not written as {"alg","typ","kid"} without spaces';
        throw new Invalid('HeaderUnusual', `${cause}; sign it with epochd's own tools`);
      }
      if (bytesOf(part.signature).length !== SIGNATURE_BYTES) throw wrongSignature(part.kid);
    }
    this.#parts = parts;
    this.bundle = parseBundle(bytesOf(payload));
  }

  /** Checks that this bundle may begin a chain: it names `root`, and only `root` has signed it. */
  checkFirst(root: Key): void {
    this.#checkRoot(root);
    if (!this.#namesSigner(root)) throw this.#notRootSigned();
    this.#checkSignatures(root, undefined);
  }

  /**
   * Checks that this bundle may follow `current`. Either the root has signed it and it is newer, or a majority of
   * `current`'s nodes has signed it and it is the direct successor with the same terms. Expiry is not checked.
   */
  checkSuccessor(current: Bundle, root: Key): void {
    const next = this.bundle;
    this.#checkRoot(root);
    this.#checkSignatures(root, current);
    const rank = rankText(next);
    if (this.#namesSigner(root)) {
      if (compareRanks(next, current) > 0) return;
      const cause = `bundle ${rank} is not newer than ${rankText(current)}, which it follows`;
      throw new Invalid('NotNewer', `${cause}; fetch the chain again`);
    }
    if (next.incarnation !== current.incarnation) throw this.#notRootSigned();
    if (next.sequence !== current.sequence + 1) {
      const cause = `bundle ${rank} is not the next after ${rankText(current)}`;
      throw new Invalid('NotNext', `${cause}; fetch the chain from the last root-signed`);
    }
    const found = nodesAmong(current, this.#parts);
    const needed = Math.floor(nodeCount(current.keys) / 2) + 1;
    if (found < needed) {
      const cause = `signatures by different nodes: ${found}, needed: ${needed}`;
      throw new Invalid('TooFewNodes', `${cause}; do not accept the bundle`);
    }
    const hasSameTerms = next.lifetime === current.lifetime && next.maxAge === current.maxAge;
    if (!hasSameTerms || next.iat < current.iat || next.exp - next.iat !== current.lifetime) {
      const cause = `bundle ${rank} changes more than its keys and dates, or was issued before the last`;
      throw new Invalid('TermsChanged', `${cause}; only the root key may do that`);
    }
  }

  /** Verifies the signatures of the root and of this bundle's keys. Other keys are only in the previous bundle. */
  checkKnown(root: Key): void {
    this.#checkRoot(root);
    for (const part of this.#parts) {
      const key = part.kid === root.id ? root : findKey(this.bundle, part.kid);
      if (key) checkSignature(part, key);
    }
  }

  checkCluster(expected: string): void {
    const { cluster } = this.bundle;
    if (cluster === expected) return;
    const cause = `the bundle is of cluster ${cluster}, expected ${expected}`;
    throw new Invalid('OtherCluster', `${cause}; check the address and the pin`);
  }

  #checkRoot(root: Key): void {
    const found = this.bundle.root;
    if (found.id === root.id) return;
    throw new Invalid(
      'OtherRoot',
      `the bundle has another root key than the pin (key ids ${found.id} and ${root.id}); compare the pin with ` +
        "`epochctl key pin`, and ask the cluster's operator which one is current",
    );
  }

  /** Verifies every signature. An invalid or unknown one is an error even if the others would suffice. */
  #checkSignatures(root: Key, previous: Bundle | undefined): void {
    for (const part of this.#parts) {
      const key = part.kid === root.id ? root : previous && findKey(previous, part.kid);
      if (!key) {
        const cause = `the bundle is signed by the key ${part.kid}, which may not sign it`;
        throw new Invalid('UnknownSigner', `${cause}; fetch the chain again`);
      }
      checkSignature(part, key);
    }
  }

  #namesSigner({ id }: Key): boolean {
    return this.#parts.some(({ kid }) => kid === id);
  }

  #notRootSigned(): Invalid {
    const cause = `bundle ${rankText(this.bundle)} must be signed by the root key: no trusted bundle precedes it`;
    return new Invalid('NotRootSigned', `${cause}; fetch the chain from the last root-signed bundle`);
  }
}
