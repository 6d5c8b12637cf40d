// An Ed25519 public key, and its id.

import { Buffer } from 'node:buffer';
import { createPublicKey, hash, type KeyObject, verify } from 'node:crypto';

export class Key {
  /** The `kid`: the key's thumbprint (RFC 7638). */
  readonly id: string;
  /** The key is imported at its first use, because most keys of a chain are never used. */
  #imported: KeyObject | undefined;

  /** `x` is any 32 bytes as base64url. If they are no curve point, no signature verifies. */
  constructor(readonly x: string) {
    this.id = hash('sha256', `{"crv":"Ed25519","kty":"OKP","x":"${x}"}`, 'base64url');
  }

  hasSigned(text: string, signature: Uint8Array): boolean {
    try {
      this.#imported ??= createPublicKey({ format: 'jwk', key: { kty: 'OKP', crv: 'Ed25519', x: this.x } });
      return verify(null, Buffer.from(text), this.#imported, signature);
    } catch {
      // Deno throws if the key is no curve point.
      return false;
    }
  }
}
