// The adapter for pg, also called node-postgres.

import type { EventEmitter } from 'node:events';
import { requirePart } from '../../private-parts.js';
import { viewOf } from '../../view.js';
import { isRolledBack } from '../failures.js';
import { firstColumn, hasMethods, plainTransaction, replaceMethod, unsupported, whileIdle } from './driver.js';
import type { Driver, Observer, Query } from './driver.js';
import { type Loan, ORIGINAL, refuseRelease } from './loan.js';
import { type PgResult, resultOf, sendBatch } from './pg-batch.js';

export interface PgClient extends EventEmitter {
  query: (...values: unknown[]) => unknown;
  /** The protocol connection. A client of pg-native has none. */
  connection?: EventEmitter;
}

export interface PgPool extends PgClient {
  connect(): Promise<PgClient & { release(discard: boolean): void }>;
}

type Callback = (error: unknown, result?: unknown) => void;
type Config = string | { text?: string; submit?: unknown; callback?: Callback } | undefined;

const UNPARSED = { getTypeParser: () => String };
const ignore = () => undefined;

export function isPgClient(value: unknown): value is PgClient {
  return hasMethods(value, 'query', 'setTypeParser');
}

export function pgClient(client: PgClient): Driver {
  if (client.connection) requirePart('pgStatus', client.connection);
  catchErrorEvents(client);
  const query = queryOn(client);
  return {
    isPool: false,
    query,
    execute: async ({ sql, params }) => resultOf((await client.query(sql, params)) as PgResult),
    connection: () => ({ identity: client, observe: (observer) => observe(client, observer) }),
    transaction: (work) => whileIdle(client, query, () => plainTransaction(query, () => work(client))),
    lend: (loan, block) => loan.during(() => block(handleOf(client, loan))),
  };
}

export function pgPool(pool: PgPool): Driver {
  return {
    isPool: true,
    query: queryOn(pool),
    async batch(batch) {
      const client = await pool.connect();
      let isBroken = true;
      try {
        catchErrorEvents(client);
        const end = await sendBatch(client, batch);
        isBroken = end !== undefined && 'error' in end && !isRolledBack(end.error);
        return end;
      } finally {
        client.release(isBroken);
      }
    },
    connection: () => undefined,
    // `lend` and `execute` are called on a pool only if Drizzle failed to recognise the object as a pool, and treated
    // it as a single connection.
    lend: () => Promise.reject(unsupported('the pool')),
    execute: () => Promise.reject(unsupported('the pool')),
    async transaction(work) {
      const client = await pool.connect();
      let isBroken = false;
      const discard = () => (isBroken = true);
      try {
        return await plainTransaction(pgClient(client).query, () => work(client), discard);
      } finally {
        client.release(isBroken);
      }
    },
  };
}

function queryOn(client: PgClient): Query {
  return async (text, values = []) => {
    const { rows } = (await client.query({ text, values, types: UNPARSED })) as { rows: object[] };
    return firstColumn(rows);
  };
}

function handleOf(client: PgClient, loan: Loan): PgClient {
  const query = (...values: unknown[]) => {
    const refusal = loan.refusal();
    if (!refusal) return client.query(...values);
    const { submit, callback } = Object(values[0]) as Exclude<Config, string | undefined>;
    // pg has no public way to fail a cursor or a stream, so throw.
    if (submit) throw refusal;
    const done = typeof values.at(-1) === 'function' ? (values.at(-1) as Callback) : callback;
    if (!done) return Promise.reject(refusal);
    queueMicrotask(() => done(refusal));
    return undefined;
  };
  const ofPool = 'release' in client ? { release: refuseRelease } : {};
  return viewOf(client, { query, ...ofPool, [ORIGINAL]: loan.limit(() => client) });
}

/**
 * Adds an `error` listener. When a successor ends a stalled holder's connection, pg emits `error`, which ends
 * the process if there is no listener. The next statement fails too, and the caller can handle that failure.
 */
export function catchErrorEvents(client: PgClient): void {
  // The listener is never removed, because the event can come after the transaction's last statement has failed.
  if (!client.listeners('error').includes(ignore)) client.on('error', ignore);
}

function observe(client: PgClient, observer: Observer): () => void {
  const original = client.query.bind(client);
  const restore = replaceMethod(client, 'query', (...values) => {
    const config = values[0] as Config;
    const { text = '', submit, callback } = typeof config === 'string' ? { text: config } : (config ?? {});
    // A cursor, a stream or a query object with a callback returns no promise, so only mark the connection as busy.
    if (submit ?? callback) {
      client.once('drain', observer.busy());
      return original(...values);
    }
    const done = typeof values.at(-1) === 'function' ? (values.pop() as Callback) : undefined;
    const result = observer
      .statement(text, () => original(...values) as Promise<unknown>)
      .then((sent) => sent ?? { rows: [] });
    if (!done) return result;
    void result.then((sent) => done(null, sent), done);
    return undefined;
  });
  // Detects a COMMIT that is not the first statement of its query text. If it were missed, the scope would stay held.
  const onReady = ({ status }: { status: string }) => {
    if (status === 'I') observer.end();
  };
  client.connection?.prependListener('readyForQuery', onReady);
  client.on('end', observer.end);
  return () => {
    restore();
    client.connection?.off('readyForQuery', onReady);
    client.off('end', observer.end);
  };
}
