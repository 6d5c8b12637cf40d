// The name under which a client opens its sessions.

import { hostname } from 'node:os';
import process from 'node:process';
import { EpochError } from './errors.js';

/** The cluster's answer to `/v1/whoami`. */
export interface Caller {
  principal?: string;
  open?: boolean;
}

/**
 * A cluster with permissions accepts only holder names that begin with the caller's principal. The default
 * name gets that prefix. A name that the user gave is never changed.
 */
export class HolderName {
  readonly #plain: string;
  /** The name to use. It is undefined while the principal still has to be fetched from the cluster. */
  #known: string | undefined;

  constructor(
    private readonly given: string | undefined,
    hasCredential: boolean,
    private readonly whoAmI: () => Promise<Caller>,
  ) {
    this.#plain = given ?? `${hostname()}:${process.pid}`;
    this.#known = hasCredential ? given : this.#plain;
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
        if (!isDenied || this.given) throw error;
      }
    }
    const holder = await this.#ask();
    await open(holder);
    return (this.#known = holder);
  }

  async #ask(): Promise<string> {
    const { principal, open } = await this.whoAmI();
    return principal && !open ? `${principal}/${this.#plain}` : this.#plain;
  }
}
