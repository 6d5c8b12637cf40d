// The TLS settings of new connections, from files that can be renewed.

import { checkServerIdentity, createSecureContext, type PeerCertificate, type SecureContext } from 'node:tls';
import { nowMs } from '../clock.js';
import { isPem, reread } from './files.js';
import type { Route } from './route.js';

const REREAD_MS = 250;

/** An agent keeps connections apart by these values, so renewed files get new ones. */
interface Pems {
  ca?: string;
  cert?: string;
  key?: string;
}

interface TlsOptions extends Pems {
  /** Without it each connection parses the CAs. With a system's bundle, that starves the keepalives. */
  secureContext: SecureContext;
}

/** Shared, since a pool may last for only one grant. */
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
      // Only one of the certificate and its key has been replaced so far.
      this.#options ??= this.#parse(this.#first);
    }
    // Later pools and the keepalive thread start from the route, so it must keep a matching pair.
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

/** Node.js would also accept the host's name as the CN of a certificate without DNS names. */
export function checkAltNames(host: string, certificate: PeerCertificate): Error | undefined {
  return checkServerIdentity(host, { ...certificate, subject: { ...certificate.subject, CN: '' } });
}
