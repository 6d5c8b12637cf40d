// The grants that were acquired together. They share one session in the cluster.
//
// Each grant has its own `Session` object, so each is lost and released on its own. The last to end closes the session.

import { digestOf } from './keepalive/renewal.js';
import type { Session } from './session.js';

export class GrantGroup {
  /** The grants that have not ended. A lost grant stays here until its block ends. */
  readonly #members = new Set<Session>();
  /** The grants that have ended in this turn of the event loop, and the promise of their release. */
  #leaving: { sessions: Session[]; released: Promise<void> } | undefined;
  #isDigestDue = false;

  add(session: Session): void {
    this.#members.add(session);
    this.updateDigest();
  }

  /** Advances every grant's counter. The cluster would take counters that differ for progress. */
  progress(): void {
    for (const { cell } of this.#members) cell.advance();
  }

  /** Gives the keepalives the digest of the grants that are still held. Changes in one turn share one update. */
  updateDigest(): void {
    if (this.#isDigestDue) return;
    this.#isDigestDue = true;
    void Promise.resolve().then(() => {
      this.#isDigestDue = false;
      const held = [...this.#members].filter(({ isRenewed }) => isRenewed);
      const digest = digestOf(held);
      for (const session of held) session.reportHeld(digest);
    });
  }

  /** Releases a stopped grant. Grants that all end in one turn need only one call. It never rejects. */
  leave(session: Session): Promise<void> {
    this.#members.delete(session);
    const sessions = this.#leaving?.sessions ?? [];
    sessions.push(session);
    this.#leaving ??= { sessions, released: Promise.resolve().then(() => this.#release(sessions)) };
    return this.#leaving.released;
  }

  async #release(sessions: Session[]): Promise<void> {
    this.#leaving = undefined;
    if (this.#members.size > 0) await Promise.all(sessions.map((session) => session.releaseScope()));
    // Prefer a grant that is not lost, because a lost one gives up its retries early.
    else await (sessions.find(({ wasLost }) => !wasLost) ?? sessions[0])?.close();
  }
}
