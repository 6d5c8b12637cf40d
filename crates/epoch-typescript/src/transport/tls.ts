// Builds the TLS settings for new connections. The files behind them can be replaced while the client runs.

import { checkServerIdentity, createSecureContext, type PeerCertificate, type SecureContext } from 'node:tls';
import { nowMs } from '../clock.js';
import { isPem, reread } from './files.js';
import type { Route } from './route.js';

const REREAD_MS = 250;

/** An HTTPS agent pools its connections by these values, so renewed files lead to new connections. */
interface Pems {
  ca?: string;
  cert?: string;
  key?: string;
}

interface TlsOptions extends Pems {
  /**
   * The parsed files. They are cached, because parsing a system's CA bundle for each connection would take so long
   * that keepalives would starve.
   */
  secureContext: SecureContext;
}

/** The most recently parsed files. All pools share them, because a pool may last for only one grant. */
let latest: TlsOptions | undefined;

export class TlsFiles {
  readonly #first: Pems;
  #options: TlsOptions | undefined;
  #readMs = -Infinity;

  constructor(private readonly route: Route) {
    this.#first = { ca: route.ca?.text, cert: route.cert?.text, key: route.key?.text };
  }

  current(): TlsOptions {
    if (this.#options && nowMs() - this.#readMs < REREAD_MS) return this.#options;
    this.#readMs = nowMs();
    const files = [this.route.ca, this.route.cert, this.route.key];
    const [ca, cert, key] = files.map((file) => file && reread(file, isPem));
    try {
      this.#options = this.#parse({ ca, cert, key });
    } catch {
      // The certificate and its key do not match, because only one of the two files has been replaced so far.
      // Keep using the previous pair.
      this.#options ??= this.#parse(this.#first);
    }
    // Store the matching certificate and key in the route, because later pools and the keepalive thread take
    // their first credentials from there.
    for (const name of ['cert', 'key'] as const) {
      const file = this.route[name];
      if (file) file.text = this.#options[name] ?? file.text;
    }
    return this.#options;
  }

  #parse({ ca, cert, key }: Pems): TlsOptions {
    const known = [this.#options, latest].find((it) => it && it.ca === ca && it.cert === cert && it.key === key);
    // As in the other clients, `ca` may be an intermediate CA.
    const options = { ca, cert, key, allowPartialTrustChain: ca !== undefined };
    latest = known ?? { ...options, secureContext: createSecureContext(options) };
    return latest;
  }
}

/** Checks the host against the certificate's subjectAltName only. Node.js would fall back to the CN. */
export function checkAltNames(host: string, certificate: PeerCertificate): Error | undefined {
  return checkServerIdentity(host, { ...certificate, subject: { ...certificate.subject, CN: '' } });
}
