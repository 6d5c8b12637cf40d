// The name under which a client opens its sessions.

import { hostname } from 'node:os';
import process from 'node:process';
import type { Cluster } from './cluster.js';
import { EpochError, Unavailable } from './errors.js';

/**
 * A cluster with permissions accepts only holders that begin with the caller's principal. A default
 * name gets that prefix; one that the user gave is never changed.
 */
export class HolderName {
  readonly #plain: string;
  /** Undefined until the cluster has named the principal. */
  #known: string | undefined;

  constructor(private readonly cluster: Cluster) {
    const { settings, pool } = cluster;
    this.#plain = settings.holder ?? `${hostname()}:${process.pid}`;
    this.#known = (pool.route.token ?? pool.route.cert) ? settings.holder : this.#plain;
  }

  /** Returns the name that `open` has succeeded with. */
  async use(open: (holder: string) => Promise<void>): Promise<string> {
    const known = this.#known;
    if (known) {
      try {
        await open(known);
        return known;
      } catch (error) {
        // Permissions were switched on, the principal has changed, or a proxy adds the credential.
        const isDenied = error instanceof EpochError && error.reason === 'PERMISSION_DENIED';
        if (!isDenied || this.cluster.settings.holder) throw error;
      }
    }
    const holder = await this.#ask();
    await open(holder);
    return (this.#known = holder);
  }

  async #ask(): Promise<string> {
    try {
      const request = { method: 'GET', path: '/v1/whoami' } as const;
      const { body } = await this.cluster.call<{ principal?: string; open?: boolean }>(request);
      return body.principal && !body.open ? `${body.principal}/${this.#plain}` : this.#plain;
    } catch (error) {
      if (error instanceof Unavailable) throw error;
      // An older node lacks the call. The open reports any other refusal.
      return this.#plain;
    }
  }
}
