// The adapter for postgres.js 3 and 4. Neither has a hook for a transaction's end, so `observe` uses private parts.

import { requirePart } from '../../private-parts.js';
import {
  type Batch,
  type BatchEnd,
  type Connection,
  type Driver,
  firstColumn,
  hasMethods,
  inTransactionAlready,
  type Observer,
  plainTransaction,
  type Query,
  replaceMethod,
  type Result,
  whileIdle,
} from './driver.js';
import { type Connection3, shield, type Statement3 } from './postgres-js-3.js';
import { lendSql } from './postgres-js-handle.js';

export interface Sql {
  unsafe(sql: string, values: unknown[], options: object): Statement;
  begin<T>(work: (tx: Sql) => Promise<T>): Promise<T>;
  reserve(): Promise<Reserved4>;
}

/** A reserved connection of version 4. Version 3 has no `batch`. */
interface Reserved4 extends Sql {
  batch(statements: Statement[]): Promise<[Rows, Rows]>;
  release(): void;
}

type Rows = object[] & { count?: number | null };

interface Statement extends Promise<Rows>, Statement3 {
  raw(): Statement;
  execute(): Statement;
  resolve(rows: object[]): void;
  connection?: { lease?: Lease4 | null };
}

interface Lease4 {
  send: (statement: Statement) => void;
  release: () => void;
}

export function postgresJs(sql: Sql): Driver {
  const isPool = 'end' in sql;
  let connection: Connection | undefined;
  let unusable: Error | undefined;
  const onLoss = (error: Error) => {
    // The pool has taken the lost connection back, so the handle must not release or use it again.
    if ('release' in sql) sql.release = () => undefined;
    if ('savepoint' in sql) sql.savepoint = () => Promise.reject(error);
  };
  const query: Query = async (text, values = []) => {
    // Version 3 reveals its connection only to a statement without parameters, so send an empty statement
    // first. The two statements share one round trip.
    if (!connection && values.length > 0) query('').catch(() => undefined);
    const onexecute = (used: Connection3) => {
      unusable = shield(used, statement, onLoss);
      connection = { identity: used, observe: (observer) => observe3(used, observer) };
      return true;
    };
    const statement = sql.unsafe(text, values, { onexecute });
    requirePart('postgresJsStatement', statement);
    const rows = await statement.raw().execute();
    const lease = statement.connection?.lease;
    if (lease) {
      requirePart('postgresJs4Lease', lease);
      connection = { identity: lease, observe: (observer) => observe4(lease, observer) };
    }
    if (unusable) throw unusable;
    return firstColumn(rows);
  };
  return {
    isPool,
    query,
    execute: async ({ sql: text, params }) => resultOf(await sql.unsafe(text, [...params], {})),
    async batch(batch) {
      if (!isPool || !hasMethods(sql, 'batch')) return undefined;
      const reserved = await sql.reserve();
      return sendBatch(reserved, batch).finally(() => reserved.release());
    },
    connection: () => connection,
    async transaction(work) {
      if (isPool) return sql.begin(work);
      if ('savepoint' in sql) throw inTransactionAlready();
      return whileIdle(sql, query, () => plainTransaction(query, () => work(sql)));
    },
    lend: (loan, block) => lendSql(sql, loan, block),
  };
}

async function sendBatch(sql: Reserved4, batch: Batch): Promise<BatchEnd | undefined> {
  if (!batch.begin()) return undefined;
  const { admission, statement } = batch;
  // A statement with parameters takes a round trip more unless it is prepared. The pool's `prepare: false` still wins.
  const query = (text: string, values: readonly unknown[]) =>
    sql.unsafe(text, [...values], { simple: false, prepare: values.length > 0 });
  try {
    const queries = [query(admission.sql, admission.values).raw(), query(statement.sql, statement.params)];
    const [admitted, rows] = await sql.batch(queries);
    return { admitted: String(firstColumn(admitted)), result: resultOf(rows) };
  } catch (error) {
    return { error, wasAdmitted: (Object(error) as { index?: number }).index !== 0 };
  }
}

function resultOf(rows: Rows): Result {
  return { rowCount: rows.count ?? rows.length, rows: [...rows] };
}

function observe3(connection: Connection3<Statement>, observer: Observer): () => void {
  const { execute, onclose } = connection;
  const restoreExecute = replaceMethod(connection, 'execute', (statement) => {
    const sent: unknown[] = [];
    pass(statement, observer, () => sent.push(execute(statement)));
    if (sent.length > 0) return sent[0];
    // The statement was not sent, so no answer will trigger the next queued statement. Trigger it here.
    connection.reserved?.();
    return true;
  });
  const restoreOnclose = replaceMethod(connection, 'onclose', (error) => {
    onclose?.(error);
    observer.end();
  });
  return () => {
    restoreExecute();
    restoreOnclose();
  };
}

function observe4(lease: Lease4, observer: Observer): () => void {
  const { send, release } = lease;
  const restoreSend = replaceMethod(lease, 'send', (statement) => pass(statement, observer, () => send(statement)));
  const restoreRelease = replaceMethod(lease, 'release', () => {
    release();
    observer.end();
  });
  return () => {
    restoreSend();
    restoreRelease();
  };
}

function pass(statement: Statement, observer: Observer, send: () => void): void {
  let isSent = false;
  const result = observer.statement(statement.strings[0] ?? '', () => {
    isSent = true;
    send();
    return statement;
  });
  result.then(
    () => (isSent ? undefined : statement.resolve([])),
    (error: unknown) => (isSent ? undefined : statement.reject(error as Error)),
  );
}
