// Builds the `tx` handle that `grant.transaction` passes to its block when the driver is postgres.js.

import { hasProperty } from '../../values.js';
import { viewOf } from '../../view.js';
import { type Loan, ORIGINAL, refuseRelease } from './loan.js';
import type { Statement3 } from './postgres-js-3.js';

type Call = (...values: unknown[]) => unknown;
type Statement = Promise<unknown> & Statement3;

export async function lendSql<T>(sql: object, loan: Loan, block: (handle: object) => T | Promise<T>): Promise<T> {
  const handles = new Handles(loan);
  try {
    return await loan.during(async () => {
      const result = block(handles.of(sql as Call));
      // Await an array of statements, as `sql.begin` does. Otherwise they would never start, and nothing
      // would be stored.
      if (Array.isArray(result)) await Promise.all(result);
      return result;
    });
  } finally {
    await Promise.allSettled(handles.files);
  }
}

/** The handles of one transaction and its savepoints. */
class Handles {
  /**
   * The statements of `sql.file`. The driver sends each after reading its file, so the transaction must wait
   * for them.
   */
  readonly files: Statement[] = [];

  constructor(private readonly loan: Loan) {}

  of(sql: Call): Call {
    const call = (name: string, values: unknown[]) => (Reflect.get(sql, name) as Call)(...values);
    const methods: Record<string, Call> = {
      unsafe: (...values) => this.#checked(call('unsafe', values)),
      batch: (...values) => this.#checked(call('batch', values)),
      file: (...values) => this.#checked(call('file', values), this.files),
      savepoint: (...values) => this.#savepoint((...all) => call('savepoint', all), values),
      begin: (...values) => this.#savepoint((...all) => call('begin', all), values),
      release: refuseRelease,
    };
    for (const name of ['notify', 'cancel', 'rollback', 'prepare']) {
      methods[name] = this.loan.limit((...values) => call(name, values));
    }
    const present = Object.fromEntries(Object.entries(methods).filter(([name]) => name in sql));
    const tag = new Proxy(sql, { apply: (_, __, values: unknown[]) => this.#checked(sql(...values)) });
    return viewOf(tag, { ...present, [ORIGINAL]: this.loan.limit(() => sql) });
  }

  /**
   * Makes a statement check the loan when it starts. It starts when it is awaited, possibly long after it was built.
   */
  #checked(made: unknown, started?: Statement[]): unknown {
    // Identifiers and lists of values are never sent by themselves.
    if (!hasProperty(made, 'handler')) return made;
    const { handler } = made as Statement;
    const start = (statement: Statement) => {
      statement.handler = handler;
      const refusal = this.loan.refusal();
      if (refusal) {
        statement.reject(refusal);
      } else {
        started?.push(statement);
        handler(statement);
      }
    };
    return Object.assign(made as object, { handler: Object.assign(start, handler) });
  }

  #savepoint(begin: Call, values: unknown[]): Promise<unknown> {
    const isTemplate = Array.isArray(values[0]);
    const work = isTemplate ? (sql: Call) => sql(...values) : (values.at(-1) as Call);
    const names = isTemplate ? [] : values.slice(0, -1);
    const run = async (sql: Call) => {
      const result = work(this.of(sql));
      return await (Array.isArray(result) ? Promise.all(result) : result);
    };
    return new Promise((resolve, reject) => {
      // If the block has ended, reject the caller's promise, but never settle the promise that the driver
      // awaits. Otherwise postgres.js 3 would send ROLLBACK TO into the connection's next transaction.
      const holdBack = () => {
        const refusal = this.loan.refusal();
        return refusal && new Promise(() => reject(refusal));
      };
      const done = this.loan.limit(begin)(...names, (sql: Call) => run(sql).finally(holdBack));
      (done as Promise<unknown>).then(resolve, reject);
    });
  }
}
