// The name under which a client opens its sessions.

import { hostname } from 'node:os';
import process from 'node:process';
import type { Cluster } from './cluster.js';
import { EpochError } from './errors.js';

/**
 * A cluster with permissions accepts only holder names that begin with the caller's principal. The default
 * name gets that prefix. A name that the user gave is never changed.
 */
export class HolderName {
  readonly #plain: string;
  /** The name to use. It is undefined while the principal still has to be fetched from the cluster. */
  #known: string | undefined;

  constructor(private readonly cluster: Cluster) {
    const { settings, pool } = cluster;
    this.#plain = settings.holder ?? `${hostname()}:${process.pid}`;
    this.#known = (pool.route.token ?? pool.route.cert) ? settings.holder : this.#plain;
  }

  /** Calls `open` with the holder's name, and returns the name with which `open` succeeded. */
  async use(open: (holder: string) => Promise<void>): Promise<string> {
    const known = this.#known;
    if (known) {
      try {
        await open(known);
        return known;
      } catch (error) {
        // A default name can be denied because permissions were switched on, the principal changed, or a
        // proxy adds the credential. In those cases, fetch the principal and try again.
        const isDenied = error instanceof EpochError && error.reason === 'PERMISSION_DENIED';
        if (!isDenied || this.cluster.settings.holder) throw error;
      }
    }
    const holder = await this.#ask();
    await open(holder);
    return (this.#known = holder);
  }

  async #ask(): Promise<string> {
    const request = { method: 'GET', path: '/v1/whoami' } as const;
    const { body } = await this.cluster.call<{ principal?: string; open?: boolean }>(request);
    return body.principal && !body.open ? `${body.principal}/${this.#plain}` : this.#plain;
  }
}
