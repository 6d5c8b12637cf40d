// Implements the holder's side of a proof of possession (DPoP, RFC 9449).

import { Buffer } from 'node:buffer';
import { generateKeyPairSync, hash, randomUUID, sign } from 'node:crypto';
import { wallMs } from './clock.js';

const encode = (value: object) => Buffer.from(JSON.stringify(value)).toString('base64url');
const digest = (text: string) => hash('sha256', text, 'base64url');

export class HolderKey {
  readonly #pair = generateKeyPairSync('ed25519', {
    publicKeyEncoding: { type: 'spki', format: 'der' },
    privateKeyEncoding: { type: 'pkcs8', format: 'pem' },
  });
  /** The public key, with its members in the order that RFC 7638 requires for the thumbprint. */
  readonly #jwk = { crv: 'Ed25519', kty: 'OKP', x: this.#pair.publicKey.subarray(-32).toString('base64url') };
  readonly thumbprint: string = digest(JSON.stringify(this.#jwk));

  proof(method: string, url: string, certificate: string): string {
    const iat = Math.floor(wallMs() / 1000);
    const claims = { jti: randomUUID(), htm: method, htu: url.split(/[?#]/)[0], iat, ath: digest(certificate) };
    const signed = `${encode({ typ: 'dpop+jwt', alg: 'EdDSA', jwk: this.#jwk })}.${encode(claims)}`;
    return `${signed}.${sign(null, Buffer.from(signed), this.#pair.privateKey).toString('base64url')}`;
  }
}
