// Only `kysely-deprecated.ts` uses this file, for a Kysely instance that was made without `kyselyDialect`.
//
// Both pg and postgres.js 3 can end the process when a connection is lost, and Kysely keeps their
// connection in a private field. To find that connection, this file sends an empty statement through Kysely.

import type { EventEmitter } from 'node:events';
import v8 from 'node:v8';
import { isDisconnect } from '../failures.js';
import { unsupported } from './driver.js';
import { type KyselyConnection, rawQuery } from './kysely-connection.js';
import { shield, type Statement3 } from './postgres-js-3.js';

const seen = new WeakSet<object>();
/** The Kysely connections whose underlying driver did not respond to the probe as expected. */
const unreached = new WeakSet<object>();
const ignore = () => undefined;

export function surviveDisconnect(connection: KyselyConnection): void {
  const { executeQuery } = Object.getPrototypeOf(connection) as Partial<KyselyConnection>;
  if (!executeQuery || seen.has(connection)) return;
  seen.add(connection);
  const send = (sql: unknown) => void executeQuery.call(connection, rawQuery(sql as string)).catch(ignore);
  // Recognise the driver by the method's source text. A minifier renames the dialect's class, but not the
  // driver's properties that the method uses.
  const source = String(executeQuery);
  if (source.includes('.unsafe(')) overPostgresJs(connection, () => send(''));
  else if (source.includes('rowCount')) send(pgProbe(connection));
}

/** Throws if the probe did not reach the driver. Call this once a statement after the probe has been answered. */
export function requireReached(connection: KyselyConnection): void {
  if (unreached.has(connection)) throw unsupported("Kysely's dialect or its driver");
}

/** Returns a fake query object. pg passes its connection to `submit`, and sends nothing if that returns an error. */
function pgProbe(above: KyselyConnection) {
  unreached.add(above);
  return {
    text: '',
    // pg replaces `callback` with a function that cancels its `query_timeout`.
    callback: ignore,
    // pg-native reads `state` and `once`.
    state: 'end',
    once: ignore,
    submit(connection: EventEmitter) {
      unreached.delete(above);
      catchUnheardErrors(connection);
      return new Error('nothing to send');
    },
    // In pipeline mode, pg calls `handleError` without calling `submit`.
    handleError(_: Error, connection?: EventEmitter) {
      unreached.delete(above);
      if (connection) catchUnheardErrors(connection);
      this.callback();
    },
  };
}

/**
 * Keeps a lost connection from ending the process. When the connection ends or fails, pg's client fails its
 * statements and emits `error`. If the client has no listener for that event, the error is thrown out of the
 * connection's `emit`, so this function wraps `emit`.
 */
function catchUnheardErrors(connection: EventEmitter): void {
  if (seen.has(connection)) return;
  seen.add(connection);
  const emit = connection.emit.bind(connection);
  connection.emit = (event: string, ...values: unknown[]) => {
    try {
      return emit(event, ...values);
    } catch (error) {
      const isUnheard = event === 'end' ? isDisconnect(error) : event.startsWith('error') && error === values[0];
      if (!isUnheard) throw error;
      return true;
    }
  };
}

function overPostgresJs(connection: KyselyConnection, send: () => void): void {
  const statement = promisesMadeBy(send).find((made): made is Statement3 => 'handler' in made && 'options' in made);
  if (!statement) {
    // In Bun, the dialect may run on Bun's own SQL driver, which needs no shield.
    if (!('Bun' in globalThis)) unreached.add(connection);
    return;
  }
  let lost: Error | undefined;
  const execute = connection.executeQuery.bind(connection);
  connection.executeQuery = (...values) => (lost ? Promise.reject(lost) : execute(...values));
  const onLoss = (error: Error) => {
    lost = error;
    // The pool has taken the connection back, so disable the dialect's release method. That method's key is a
    // string in version 2 of the dialect, and a symbol in version 3.
    for (const key of Reflect.ownKeys(Object.getPrototypeOf(connection) as object)) {
      if (String(key).includes('release')) Reflect.set(connection, key, ignore);
    }
  };
  statement.options.onexecute = (used) => {
    if (!shield(used, statement, onLoss)) unreached.add(connection);
    return true;
  };
}

/** Returns the promises that `call` creates synchronously. A statement of postgres.js is a promise. */
function promisesMadeBy(call: () => void): object[] {
  const made: object[] = [];
  let stop;
  try {
    stop = v8.promiseHooks.onInit((promise) => made.push(promise)) as () => void;
  } catch {
    // Bun has no promise hooks. Instead, intercept the assignment to `handler` in a statement's constructor.
    Reflect.defineProperty(Promise.prototype, 'handler', {
      configurable: true,
      set(this: object, value: unknown) {
        made.push(Object.defineProperty(this, 'handler', { value, writable: true, enumerable: true }));
      },
    });
    stop = () => Reflect.deleteProperty(Promise.prototype, 'handler');
  }
  try {
    call();
  } finally {
    stop();
  }
  return made;
}
