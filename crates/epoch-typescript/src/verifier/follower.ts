// Follows the cluster's trust bundles from the pins, as epoch-client's `TrustFollower` does.
//
// While no node answers, the last bundle stays in use until it expires. A node that offers earlier bundles than the
// follower has seen is skipped.

import { randomUUID } from 'node:crypto';
import { wallMs } from '../clock.js';
import { Sockets } from '../transport/http.js';
import type { Route } from '../transport/route.js';
import { rootCause } from '../transport/try.js';
import { warn } from '../warn.js';
import { type Bundle, findKey } from './bundle.js';
import { isQuorumProof, Rivals } from './cut-off.js';
import { Invalid, outcomeOf } from './invalid.js';
import { readNodeChain, readQuorumProof } from './node-chain.js';
import type { Pins } from './pins.js';
import { Schedule, type Turn } from './schedule.js';
import type { TrustFile } from './trust-file.js';
import { Trust } from './trust.js';

/**
 * The longest pause between two fetches, and so about how long a retired key is still trusted. Failures do not
 * lengthen the pause, because a cluster that was silent may come back from a restore, with other keys.
 */
const INTERVAL_MS_MAX = 5000;

/** What one fetch has collected from the nodes. */
interface Round {
  /** The trust with which the fetch began. */
  readonly before: Trust;
  /** How many nodes had a valid chain. */
  answers: number;
  readonly failures: string[];
  /** The newest bundle of each rival chain. */
  readonly rivals: Bundle[];
  /** Aborted once the answers suffice, which ends the other requests. */
  readonly enough: AbortController;
}

export class Follower {
  trust: Trust;
  /**
   * Whether a node has a root key that no pin names, and none has proved since that the pinned cluster has a quorum.
   * The follower then cannot tell whether a restore has voided the keys that it knows.
   */
  isCutOff: boolean;
  readonly schedule: Schedule;
  isClosed = false;
  readonly #origins: readonly string[];
  readonly #http: Sockets;
  readonly #file: TrustFile | undefined;
  readonly #rivals = new Rivals();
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
    const fetch = async (turn: Turn) => {
      // A follower that is cut off refuses everything, so it has no reason to make its callers wait.
      const isAnswered = (await this.#fetch(turn)) || this.isCutOff;
      return { isAnswered, pauseMs: this.#intervalMs() };
    };
    this.schedule = new Schedule(fetch, () => this.trust.bundle !== undefined);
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
   * Asks the nodes until one has a valid chain, and resolves to whether one had. A fetch on demand continues until a
   * node has a newer chain.
   *
   * While the follower is behind, it needs a majority of the nodes instead, or a proof of a quorum. A node that has lost
   * the others still serves a retired key, but of a majority, one has the newest bundle. It adopts a minority's bundles
   * all the same.
   */
  async #fetch({ isOnDemand, isFirstAwake, isBehind }: Turn): Promise<boolean> {
    // Connect anew after a freeze. A node or a firewall may have dropped the idle connections meanwhile.
    if (isFirstAwake) this.#http.close();
    // Start at a different node each time.
    const first = this.#fetches++ % this.#origins.length;
    const origins = [...this.#origins.slice(first), ...this.#origins.slice(0, first)];
    const before = this.trust;
    const round: Round = { before, answers: 0, failures: [], rivals: [], enough: new AbortController() };
    const answersMin = isBehind ? Math.floor(origins.length / 2) + 1 : 1;
    const ask = async (origin: string) => {
      if (this.isClosed || round.enough.signal.aborted) return;
      await this.#ask(origin, round);
      if (round.answers >= answersMin && (this.trust !== before || !isOnDemand)) round.enough.abort();
    };
    if (isBehind) {
      // Callers wait for this fetch, so a silent node must not delay the others.
      await Promise.all(origins.map(ask));
    } else {
      for (const origin of origins) await ask(origin);
    }
    const hasSucceeded = round.answers > 0;
    const wasCutOff = this.isCutOff;
    const isRivalled = round.rivals.some((rival) => this.#rivals.record(rival, this.trust));
    const isInDoubt = isRivalled || (wasCutOff && !this.#rivals.areOutdated(before, this.trust));
    const hasEnough = round.answers >= answersMin;
    // Most endpoints may lead nowhere, as the default ones do for a cluster of one node. A proof replaces their answers.
    const hasQuorum = hasSucceeded && (isInDoubt || !hasEnough) && (await this.#hasQuorum(origins));
    this.isCutOff = isInDoubt && !hasQuorum;
    if (hasSucceeded) this.#warnings.delete('cluster');
    else if (!this.#warnings.has('cluster')) this.#warn('cluster', this.#outage(round.failures));
    await this.#save(this.trust !== before || this.isCutOff !== wasCutOff);
    return hasEnough || hasQuorum;
  }

  /** Fetches from one node, and records the outcome in `round`. */
  async #ask(origin: string, round: Round): Promise<void> {
    try {
      await this.#fetchFrom(origin, round);
      this.#warnings.delete(origin);
      round.answers++;
    } catch (error) {
      round.failures.push(`${origin} (${rootCause(error)})`);
      if (error instanceof Invalid) this.#warn(origin, `the trust bundles of ${origin} are refused: ${error.message}`);
    }
  }

  /** Whether a node proves that the cluster of the trusted bundle has a quorum now. */
  async #hasQuorum(origins: string[]): Promise<boolean> {
    const { bundle } = this.trust;
    for (const origin of origins) {
      if (!bundle || this.isClosed) break;
      const challenge = randomUUID();
      if (isQuorumProof(bundle, challenge, await readQuorumProof(this.#http, origin, challenge))) return true;
    }
    return false;
  }

  #outage(failures: string[]): string {
    const effect = this.trust.bundle && !this.isCutOff ? 'keeps its last one' : 'refuses every write';
    const cause = `no node has valid trust bundles, so the verifier ${effect}: ${failures.join(', ')}`;
    return `${cause}; check the endpoints and the pin, and that the cluster runs`;
  }

  /** Adopts one node's bundles and statements. If its chain is a rival, adds the newest bundle to `rivals`. */
  async #fetchFrom(origin: string, { before, rivals, enough }: Round): Promise<void> {
    // Fetch the newest known bundle too, to detect a node that has a different bundle with that number.
    const after = (this.trust.bundle?.sequence ?? 1) - 1;
    let chain = await readNodeChain(this.#http, origin, after, enough.signal);
    let adopted = outcomeOf(() => this.trust.withChain(chain.bundles));
    if (after > 0 && adopted instanceof Invalid) {
      // Read from the start: the chain may belong to a new incarnation, or the root key may have restarted it.
      chain = await readNodeChain(this.#http, origin, 0, enough.signal);
      adopted = outcomeOf(() => this.trust.withChain(chain.bundles));
    }
    if (adopted instanceof Invalid) {
      // A node that another has overtaken in this fetch still counts, or the order of the answers would decide.
      if (adopted.check === 'Rollback' && outcomeOf(() => before.withChain(chain.bundles)) instanceof Trust) return;
      const newest = chain.bundles.at(-1)?.bundle;
      if (adopted.check === 'OtherRoot' && newest && this.#hasNewSigner(newest)) rivals.push(newest);
      throw adopted;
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

  /** Whether an offered bundle has a signing key that the trusted bundle lacks. */
  #hasNewSigner({ keys }: Bundle): boolean {
    const { bundle } = this.trust;
    return keys.some(({ key, since }) => since * 1000 <= wallMs() && !(bundle && findKey(bundle, key.id)));
  }

  /** Writes the changes to the trust file. After a failure, the next fetch writes again. */
  async #save(hasChanged: boolean): Promise<void> {
    const file = this.#file;
    const hasFailed = this.#warnings.has('file');
    if (!file || this.isClosed || !(hasChanged || hasFailed)) return;
    try {
      await file.save(this.trust);
      await file.saveCutOff(this.trust, this.isCutOff);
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
