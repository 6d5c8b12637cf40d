// Guarded writes to PostgreSQL, which `Grant` delegates to.

export { admit, finish } from './admit.js';
export { kyselyDialect } from './drivers/kysely-dialect.js';
export { execute } from './execute.js';
export { causeOf, isDisconnect } from './failures.js';
export { advance, raiseFence, transaction } from './transaction.js';
export type { Admission, Database, Executed, Transaction, TransactionOf } from './types.js';
export type { TransactionOptions, WriteOptions } from './types.js';
