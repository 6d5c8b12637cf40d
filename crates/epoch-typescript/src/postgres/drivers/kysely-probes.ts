// Only `kysely-deprecated.ts` loads this file, for a Kysely instance that was made without `kyselyDialect`.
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
/** Connections whose driver was looked for, and was not found as expected. */
const unreached = new WeakSet<object>();
const ignore = () => undefined;

export function surviveDisconnect(connection: KyselyConnection): void {
  const { executeQuery } = Object.getPrototypeOf(connection) as Partial<KyselyConnection>;
  if (!executeQuery || seen.has(connection)) return;
  seen.add(connection);
  const send = (sql: unknown) => void executeQuery.call(connection, rawQuery(sql as string)).catch(ignore);
  // A minifier renames the dialect's class, but not the driver's properties that it uses.
  const source = String(executeQuery);
  if (source.includes('.unsafe(')) overPostgresJs(connection, () => send(''));
  else if (source.includes('rowCount')) send(pgProbe(connection));
}

/** Call it when a statement that followed `surviveDisconnect` has been answered. */
export function requireReached(connection: KyselyConnection): void {
  if (unreached.has(connection)) throw unsupported("Kysely's dialect or its driver");
}

/** pg gives its connection to a query object. It sends nothing if `submit` returns an error. */
function pgProbe(above: KyselyConnection) {
  unreached.add(above);
  return {
    text: '',
    // pg replaces it, to cancel its `query_timeout`.
    callback: ignore,
    // pg-native reads these two.
    state: 'end',
    once: ignore,
    submit(connection: EventEmitter) {
      unreached.delete(above);
      catchUnheardErrors(connection);
      return new Error('nothing to send');
    },
    // In pipeline mode, pg calls only this.
    handleError(_: Error, connection?: EventEmitter) {
      unreached.delete(above);
      if (connection) catchUnheardErrors(connection);
      this.callback();
    },
  };
}

/**
 * On these events, the client fails its statements and then emits `error`. Without a listener, that
 * throws through the connection's `emit`.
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
    // There the dialect also takes Bun's own driver, of which no private part is used.
    if (!('Bun' in globalThis)) unreached.add(connection);
    return;
  }
  let lost: Error | undefined;
  const execute = connection.executeQuery.bind(connection);
  connection.executeQuery = (...values) => (lost ? Promise.reject(lost) : execute(...values));
  const onLoss = (error: Error) => {
    lost = error;
    // The pool has taken the connection back. The dialect's method has a name in version 2, and a symbol in 3.
    for (const key of Reflect.ownKeys(Object.getPrototypeOf(connection) as object)) {
      if (String(key).includes('release')) Reflect.set(connection, key, ignore);
    }
  };
  statement.options.onexecute = (used) => {
    if (!shield(used, statement, onLoss)) unreached.add(connection);
    return true;
  };
}

/** A statement of postgres.js is a promise. The hook lasts for this one synchronous call. */
function promisesMadeBy(call: () => void): object[] {
  const made: object[] = [];
  let stop;
  try {
    stop = v8.promiseHooks.onInit((promise) => made.push(promise)) as () => void;
  } catch {
    // Bun has no such hooks. A statement's constructor sets its `handler`.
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
