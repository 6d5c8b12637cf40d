// Sends a `Batch` with pg, through its exported classes `Query` and `Connection`. The admission goes ahead of the
// query's own messages, and shares their Sync, which commits both statements or neither.
//
// Invariant: pg must not fail to encode a parameter. It would send the Sync without the statement, which would record
// an intent without its write. So a batch takes only parameters that `encodable` accepts.

import type { EventEmitter } from 'node:events';
import { requirePart } from '../../private-parts.js';
import { type Batch, type BatchEnd, firstColumn, type Result } from './driver.js';

export interface PgResult {
  rowCount: number | null;
  rows: object[];
}

interface Client {
  query(query: PgQuery): unknown;
  /** A client of pg-native has none. */
  connection?: object;
  /** Only recent versions of pg 8 have this method. */
  getTransactionStatus?(): string | null;
}

interface PgQuery extends EventEmitter {
  submit: (connection: PgConnection) => unknown;
}

type PgConnection = Record<'parse' | 'bind' | 'describe' | 'execute', (config: object) => void> & {
  stream: { cork?(): void; uncork?(): void };
};
type Callback = (error: unknown, results: [PgResult, PgResult]) => void;
type QueryClass = new (config: object, callback: Callback) => PgQuery;

/** Resolves to undefined, and sends nothing, if this client or these parameters allow no batch. */
export async function sendBatch(client: Client, batch: Batch): Promise<BatchEnd | undefined> {
  // A batch commits by itself only on a connection that is known to be outside a transaction.
  if (!client.connection || client.getTransactionStatus?.() !== 'I') return undefined;
  requirePart('pgBatch', client);
  const { Query } = client.constructor as unknown as { Query: QueryClass };
  const values = batch.statement.params.map(withJsonAsText);
  if (!values.every(encodable) || !batch.begin()) return undefined;
  return new Promise((resolve) => {
    let wasAdmitted = false;
    const query = new Query({ text: batch.statement.sql, values, queryMode: 'extended' }, (error, results) => {
      if (error) resolve({ error, wasAdmitted });
      else resolve({ admitted: String(firstColumn(results[0].rows)), result: resultOf(results[1]) });
    });
    query.once('row', () => (wasAdmitted = true));
    sendAhead(query, batch.admission);
    client.query(query);
  });
}

export function resultOf({ rowCount, rows }: PgResult): Result {
  return { rowCount: rowCount ?? rows.length, rows };
}

function sendAhead(query: PgQuery, { sql, values }: Batch['admission']): void {
  const submit = query.submit.bind(query);
  query.submit = (connection) => {
    connection.stream.cork?.();
    try {
      connection.parse({ text: sql });
      connection.bind({ values });
      connection.describe({ type: 'P' });
      connection.execute({});
      return submit(connection);
    } finally {
      connection.stream.uncork?.();
    }
  };
}

/** Encodes a plain object as pg would, so that an error is thrown before anything is sent. */
function withJsonAsText(value: unknown): unknown {
  const isPlain = value instanceof Object && Object.getPrototypeOf(value) === Object.prototype;
  return isPlain && !('toPostgres' in value) ? JSON.stringify(value) : value;
}

function encodable(value: unknown): boolean {
  if (Array.isArray(value)) return value.every(encodable);
  if (value instanceof Date) return !Number.isNaN(value.getTime());
  if (value === null || ArrayBuffer.isView(value)) return true;
  return ['string', 'number', 'boolean', 'bigint', 'undefined'].includes(typeof value);
}
