// Works around a bug of postgres.js 3: it keeps using a connection that has closed during a transaction. The
// next statement writes to a socket that is gone, which ends the process. After a reconnect, the statement
// runs in another caller's session instead.

import type { UsageError } from '../../errors.js';
import { missingPart } from '../../private-parts.js';
import { sqlState } from '../failures.js';
import { EndedEarly } from '../guard.js';
import { isBehindEnd } from '../watch.js';
import { replaceMethod } from './driver.js';

export interface Statement3 {
  /** The statement's text, in the pieces between its values. */
  strings: string[];
  /** Sends a statement. The pool, each transaction and each savepoint have their own handler. */
  handler: (statement: Statement3) => void;
  /** The connection's state, which all its statements share. Each new session sets `pid`. */
  state: { pid: number | null };
  reject: (error: Error) => void;
  /** Set only on the pseudo-statement that `sql.reserve()` queues while it waits for a connection. */
  reserve?: (connection: Connection3) => void;
}

export interface Connection3<S = Statement3> {
  /** Sends a statement, and returns whether the connection can accept another one immediately. */
  execute: (statement: S) => unknown;
  /** Sends the transaction's next queued statement. If there is none, it moves the connection to another `queue`. */
  reserved: (() => void) | null;
  /** The pool's list that holds this connection. The pool has one list for each connection state. */
  queue: Record<'push' | 'remove', (connection: object) => void>;
  onclose: ((error: Error) => void) | null;
  /** In version 3.4.5, `sql.reserve()` calls `connect` without a statement. */
  connect: (first?: Statement3) => unknown;
  end: () => unknown;
}

/** A transaction's use of a connection. */
interface Use {
  sendNext: () => void;
  onclose: Connection3['onclose'];
  /** For each of the transaction's handlers, the function to call when the connection is lost. */
  handlers: Map<object, ((error: Error) => void) | undefined>;
}

const NO_SESSION = -1;
const shields = new WeakMap<object, Shield>();

/**
 * Makes a transaction's statements fail once `connection` is lost. Call this from the statement's
 * `onexecute`. `onLoss` must keep the connection from being released. If the driver lacks a private part, it changes
 * nothing, and returns the error to throw outside that callback.
 */
export function shield(
  connection: Connection3,
  statement: Statement3,
  onLoss: (error: Error) => void,
): UsageError | undefined {
  const missing = missingPart('postgresJs3Connection', connection) ?? missingPart('postgresJs3Session', statement);
  if (missing) return missing;
  shields.getOrInsertComputed(connection, () => new Shield(connection, statement.state)).cover(statement, onLoss);
  return undefined;
}

/** Makes the statements of a transaction fail once its connection is lost. */
class Shield {
  readonly #lostHandlers = new WeakSet<object>();
  #error: Error | undefined;
  #use: Use | undefined;
  #lastSent = '';

  constructor(
    private readonly connection: Connection3,
    private readonly session: Statement3['state'],
  ) {
    const { execute } = connection;
    connection.execute = (statement) => {
      if (this.#error && (session.pid === NO_SESSION || this.#lostHandlers.has(statement.handler))) {
        statement.reject(this.#error);
        return true;
      }
      const text = statement.strings[0] ?? '';
      // Refuse a guard statement that follows a COMMIT. The driver would pipeline the two, and PgBouncer 1.18
      // releases the server at the COMMIT's answer. The connection would then wait forever.
      if (isBehindEnd(text, this.#lastSent)) {
        statement.reject(new EndedEarly());
        connection.reserved?.();
        return true;
      }
      this.#lastSent = text;
      if (this.#use?.sendNext === connection.reserved) this.#follow(this.#use, statement);
      return execute(statement);
    };
  }

  cover(statement: Statement3, onLoss: (error: Error) => void): void {
    const { reserved, onclose } = this.connection;
    if (!reserved) return;
    if (this.#use?.sendNext !== reserved) {
      this.#use = { sendNext: reserved, onclose, handlers: new Map() };
      this.connection.onclose = this.#closed;
      this.#follow(this.#use, statement);
    }
    this.#use.handlers.set(statement.handler, onLoss);
  }

  #follow(use: Use, statement: Statement3): void {
    const { handler, reject } = statement;
    if (!use.handlers.has(handler)) use.handlers.set(handler, undefined);
    statement.reject = (error) => {
      // Treat a socket error as the loss. A ROLLBACK that is sent between that error and the socket's close
      // would stay buffered, and block every reconnect.
      if (this.#use === use && ['EPIPE', 'ECONNRESET'].includes(sqlState(error))) this.#lose(use, error);
      reject(error);
    };
  }

  #lose(use: Use, error: Error): void {
    this.#error = error;
    // Mark the session as ended, unless its pid is null. A null pid means that a proxy sends no pids, so the next
    // session would not overwrite the mark.
    if (this.session.pid !== null) this.session.pid = NO_SESSION;
    for (const [handler, onLoss] of use.handlers) {
      this.#lostHandlers.add(handler);
      onLoss?.(error);
    }
  }

  readonly #closed = (error: Error): void => {
    const use = this.#use;
    if (!use) return;
    this.#use = undefined;
    this.#lose(use, error);
    failQueued(this.connection, use);
    prepareReconnect(this.connection, this.session);
    use.onclose?.(error);
  };
}

/** Fails the lost transaction's queued statements, which the driver would never answer. */
function failQueued(connection: Connection3, use: Use): void {
  const closed = connection.queue;
  while (connection.queue === closed) use.sendNext();
  connection.queue.remove(connection);
  connection.queue = closed;
  closed.push(connection);
}

/**
 * Prepares a lost connection for reuse. The driver keeps the interrupted statement and its error until the
 * next session is ready.
 */
function prepareReconnect(connection: Connection3, session: Statement3['state']): void {
  let isClosing = true;
  void Promise.resolve().then(() => (isClosing = false));
  // Disable `end` until the reconnect, or `sql.end()` would wait for the interrupted statement.
  const restoreEnd = replaceMethod(connection, 'end', () => undefined);
  const restoreConnect = replaceMethod(connection, 'connect', (first) => {
    restoreEnd();
    restoreConnect();
    if (!first) return connection.connect();
    const { reject, reserve } = first;
    // The pool has already removed this `sql.reserve()` call from its queue, and will not serve it. So give the
    // connection to that call here.
    if (reserve && isClosing) connection.reserved = Object.assign(() => reserve(connection), { release: true });
    // Version 3.4.5 would mistake a waiting `sql.reserve()` call for a statement.
    if (!Object.hasOwn(first, 'reject')) return connection.connect();
    first.reject = (error) => {
      first.reject = reject;
      // Detect a server error that is left over from the previous session. It arrives after the new login, and
      // for a statement that was never sent. Such a statement has no `state`.
      const isOfLastSession = !(first as Partial<Statement3>).state && session.pid !== NO_SESSION && 'severity' in error;
      if (!isOfLastSession) reject(error);
      else if (!reserve) first.handler(first);
    };
    return connection.connect(first);
  });
}
