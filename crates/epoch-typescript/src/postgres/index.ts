// Guarded writes to PostgreSQL, which `Grant` delegates to.

export { admit, finish } from './admit.js';
export { kyselyDialect } from './drivers/kysely-dialect.js';
export { causeOf, isDisconnect } from './failures.js';
export { advance, transaction } from './transaction.js';
export type { Admission, Database, Transaction, TransactionOf, TransactionOptions, WriteOptions } from './types.js';
