// Follows one of the caller's transactions from its first admission to its end.

import { nowMs, pause } from '../clock.js';
import type { Connection, Observer, Query } from './drivers/driver.js';
import { EndedEarly } from './guard.js';

const OWN = '/* epochd */ ';
const LEADING_COMMENTS = /^(\s|--.*|\/\*[^]*?\*\/)*/;
const SAVEPOINT = /^(savepoint|release|rollback(\s+(work|transaction))?\s+to)\b/i;
const ENDING = /^(commit|end|rollback|abort|prepare\s+transaction)\b/i;

/** Whether `sql` is a statement of the guard, and `previous`, which was sent just before it, ends the transaction. */
export function isBehindEnd(sql: string, previous: string): boolean {
  if (!sql.startsWith(OWN) || previous.startsWith(OWN)) return false;
  const command = previous.replace(LEADING_COMMENTS, '');
  return ENDING.test(command) && !SAVEPOINT.test(command);
}

const watches = new WeakMap<object, Watch>();

export class Watch implements Observer {
  readonly #ending = Promise.withResolvers<undefined>();
  /** Resolves when the transaction has committed or rolled back, or its connection is closed. */
  readonly ended: Promise<void> = this.#ending.promise;
  /** Whether a call to the guard has succeeded. That proves that the watch began before the transaction ended. */
  isConfirmed = false;
  /** Whether the statement that ends the transaction has failed. A COMMIT may have taken effect all the same. */
  hasFailedToEnd = false;
  readonly #identity: object;
  readonly #stopObserving: () => void;
  /** False once the statement that ends the transaction is sent. The connection may then serve another caller. */
  #isOpen = true;
  #lastCall: Promise<unknown> = Promise.resolve();
  #failure: { error: Error; undone: Promise<unknown> } | undefined;
  /**
   * When the latest statement ended, or Infinity while it runs. A connection answers statements in order, so the
   * connection has been idle since that time.
   */
  #lastUse = { endedMs: nowMs() };

  static of(connection: Connection): Watch {
    return watches.getOrInsertComputed(connection.identity, () => new Watch(connection));
  }

  private constructor(connection: Connection) {
    this.#identity = connection.identity;
    this.#stopObserving = connection.observe(this);
  }

  /**
   * Wraps `query` for the guard's own statements. Unlike the caller's statements, these are still sent after a
   * refusal. They are never sent after the transaction has ended.
   */
  own(query: Query): Query {
    return async (sql, values) => {
      if (!this.#isOpen) throw new EndedEarly();
      // postgres.js 3 never answers a statement that is queued behind the transaction's end, so fail it here.
      // The pause lets a driver's own error win the race.
      const dropped = this.ended.then(() => pause(0)).then(() => Promise.reject(new EndedEarly()));
      return Promise.race([query(OWN + sql, values), dropped]);
    };
  }

  /**
   * Runs calls to the guard one after another. Each call stores its certificate in the same PostgreSQL setting,
   * so concurrent calls would overwrite each other's certificate.
   */
  inTurn<T>(call: () => Promise<T>): Promise<T> {
    const result = this.#lastCall.then(() => (this.#failure ? Promise.reject(this.#failure.error) : call()));
    this.#lastCall = result.catch(() => undefined);
    return result;
  }

  /**
   * Runs `undo`, and makes the caller's later statements fail with `error`. Otherwise a concurrent task's
   * statement could be committed together with the record of the refusal. Errors of `undo` are ignored.
   */
  async fail(error: Error, undo: () => Promise<void>): Promise<void> {
    this.#failure = { error, undone: undo().catch(() => undefined) };
    await this.#failure.undone;
  }

  isIdleSince(timeMs: number): boolean {
    return this.#isOpen && !this.#failure && this.#lastUse.endedMs <= timeMs;
  }

  busy(): () => void {
    const use = { endedMs: Infinity };
    this.#lastUse = use;
    return () => (use.endedMs = nowMs());
  }

  statement<T>(sql: string, send: () => Promise<T>): Promise<T | undefined> {
    const markIdle = this.busy();
    return this.#filter(sql, send).finally(markIdle);
  }

  async #filter<T>(sql: string, send: () => Promise<T>): Promise<T | undefined> {
    if (!this.#isOpen || sql.startsWith(OWN)) return send();
    const command = sql.replace(LEADING_COMMENTS, '');
    // After a refusal, skip savepoint commands: the rollback removed the savepoints, and errors would hide
    // the refusal.
    if (SAVEPOINT.test(command)) return this.#failure ? undefined : send();
    if (!ENDING.test(command)) return this.#failure ? Promise.reject(this.#failure.error) : send();
    if (this.#failure) await this.#failure.undone;
    this.#close();
    try {
      return await send();
    } catch (error) {
      this.hasFailedToEnd = true;
      throw this.#failure?.error ?? error;
    } finally {
      this.end();
    }
  }

  readonly end = (): void => {
    this.#close();
    this.#ending.resolve(undefined);
  };

  #close(): void {
    if (!this.#isOpen) return;
    this.#isOpen = false;
    this.#stopObserving();
    watches.delete(this.#identity);
  }
}
