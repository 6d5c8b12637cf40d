// Follows the cluster's trust bundles from the pins, as epoch-client's `TrustFollower` does.
//
// While no node answers, the last bundle stays in use until it expires. A node that offers older bundles than the
// follower has seen is skipped.

import { wallMs } from '../clock.js';
import { Sockets } from '../transport/http.js';
import type { Route } from '../transport/route.js';
import { rootCause } from '../transport/try.js';
import { warn } from '../warn.js';
import { findKey } from './bundle.js';
import { Invalid, outcomeOf } from './invalid.js';
import { type NodeChain, readNodeChain } from './node-chain.js';
import type { Pins } from './pins.js';
import { Schedule } from './schedule.js';
import type { TrustFile } from './trust-file.js';
import { Trust } from './trust.js';

/**
 * The longest pause between two fetches, and so about how long a retired key is still trusted. Failures do not
 * lengthen the pause, because a cluster that was silent may come back from a restore, with other keys.
 */
const INTERVAL_MS_MAX = 5000;

export class Follower {
  trust: Trust;
  /**
   * Whether the cluster has a root key that no pin names, and signs with a key that the follower therefore cannot
   * learn. The follower then cannot tell whether a restore has voided the keys that it knows.
   */
  isCutOff: boolean;
  readonly schedule: Schedule;
  isClosed = false;
  readonly #origins: readonly string[];
  readonly #http: Sockets;
  readonly #file: TrustFile | undefined;
  #fetches = 0;
  /** The last warning about each subject. A lasting fault is reported once, and not at every fetch. */
  readonly #warnings = new Map<string, string>();

  constructor(pins: Pins, route: Route, file: TrustFile | undefined) {
    const stored = file?.load(pins);
    this.trust = stored?.trust ?? new Trust(pins);
    this.isCutOff = stored?.isCutOff ?? false;
    this.#file = file;
    this.#origins = route.origins;
    this.#http = new Sockets(route, true);
    this.schedule = new Schedule(async (isOnDemand) => {
      await this.#fetch(isOnDemand);
      return this.#intervalMs();
    });
  }

  close(): void {
    this.isClosed = true;
    this.schedule.stop();
    this.#http.close();
  }

  /** The pause is random, so that resources do not all fetch at once, and at most half of the bundle's `max_age`. */
  #intervalMs(): number {
    const longestMs = Math.min(INTERVAL_MS_MAX, ((this.trust.bundle?.maxAge ?? Infinity) * 1000) / 2);
    return (longestMs * (1 + Math.random())) / 2;
  }

  /**
   * Tries the nodes in turn until one has a valid chain, starting at a different node each time. A fetch on demand
   * continues until a node has a newer chain.
   */
  async #fetch(isOnDemand: boolean): Promise<void> {
    const first = this.#fetches++ % this.#origins.length;
    const before = this.trust;
    const failures: string[] = [];
    let hasSucceeded = false;
    let seemsCutOff = false;
    for (const origin of [...this.#origins.slice(first), ...this.#origins.slice(0, first)]) {
      if (this.isClosed) break;
      try {
        await this.#fetchFrom(origin);
        this.#warnings.delete(origin);
        hasSucceeded = true;
        if (this.trust !== before || !isOnDemand) break;
      } catch (error) {
        failures.push(`${origin} (${rootCause(error)})`);
        if (!(error instanceof Invalid)) continue;
        seemsCutOff ||= error.check === 'CutOff';
        this.#warn(origin, `the trust bundles of ${origin} are refused: ${error.message}`);
      }
    }
    const wasCutOff = this.isCutOff;
    // Only another bundle ends a cut-off. A node that a restore left behind still serves the old one.
    if (this.trust.signed !== before.signed) this.isCutOff = false;
    else if (seemsCutOff && !hasSucceeded) this.isCutOff = true;
    if (hasSucceeded) this.#warnings.delete('cluster');
    else if (!this.#warnings.has('cluster')) this.#warn('cluster', this.#outage(failures));
    await this.#save(this.trust !== before, this.isCutOff !== wasCutOff);
  }

  #outage(failures: string[]): string {
    const effect = this.trust.bundle && !this.isCutOff ? 'keeps its last one' : 'refuses every write';
    const cause = `no node has valid trust bundles, so the verifier ${effect}: ${failures.join(', ')}`;
    return `${cause}; check the endpoints and the pin, and that the cluster runs`;
  }

  /** Adopts one node's bundles and statements. */
  async #fetchFrom(origin: string): Promise<void> {
    // Fetch the newest known bundle too, to detect a node that has a different bundle with that number.
    const after = (this.trust.bundle?.sequence ?? 1) - 1;
    let chain = await readNodeChain(this.#http, origin, after);
    let adopted = outcomeOf(() => this.trust.withChain(chain.bundles));
    if (after > 0 && adopted instanceof Invalid) {
      // Read from the start: the chain may belong to a new incarnation, or the root key may have restarted it.
      chain = await readNodeChain(this.#http, origin, 0);
      adopted = outcomeOf(() => this.trust.withChain(chain.bundles));
    }
    if (adopted instanceof Invalid) {
      const isCutOff = adopted.check === 'OtherRoot' && this.#hasNewSigner(chain);
      throw isCutOff ? new Invalid('CutOff', adopted.message) : adopted;
    }
    this.trust = adopted;
    for (const text of chain.statements) {
      const stated = outcomeOf(() => this.trust.withStatement(text, wallMs()));
      if (stated instanceof Trust) this.trust = stated;
      else if (stated.check !== 'ForTheCluster' && stated.check !== 'Expired' && !this.#warnings.has('statement')) {
        this.#warn('statement', `an operator's statement from ${origin} is refused: ${stated.message}`);
      }
    }
  }

  /** Whether the chain's newest bundle has a signing key that the trusted bundle lacks. */
  #hasNewSigner({ bundles }: NodeChain): boolean {
    const { bundle } = this.trust;
    const keys = bundles.at(-1)?.bundle.keys ?? [];
    return keys.some(({ key, since }) => since * 1000 <= wallMs() && !(bundle && findKey(bundle, key.id)));
  }

  /** Writes the changes to the trust file. After a failure, the next fetch writes again. */
  async #save(hasNewTrust: boolean, hasNewMark: boolean): Promise<void> {
    const file = this.#file;
    const hasFailed = this.#warnings.has('file');
    if (!file || this.isClosed) return;
    try {
      if (hasNewTrust || hasFailed) await file.save(this.trust);
      if (hasNewMark || hasFailed) await file.saveCutOff(this.trust, this.isCutOff);
      this.#warnings.delete('file');
    } catch (error) {
      if (hasFailed) return;
      this.#warn('file', `trust is not stored in ${file.path}, so a restart could roll it back: ${rootCause(error)}`);
    }
  }

  #warn(subject: string, message: string): void {
    if (!this.isClosed && this.#warnings.get(subject) !== message) warn(message);
    this.#warnings.set(subject, message);
  }
}
