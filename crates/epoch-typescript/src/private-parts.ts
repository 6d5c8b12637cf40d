// The private parts of other libraries that this package uses, each with the reason. No other part may be used.
//
// Invariant: an adapter checks a part before it relies on it, and stops if the part is missing. Going on without it
// could let a late write pass.

import { UsageError } from './errors.js';
import { hasProperty } from './values.js';

interface Part {
  library: string;
  /** The versions that are known to have the part. */
  versions: string;
  /** What has the members, for the error's message. */
  owner: string;
  /** The members' paths. A method's path ends with `()`. */
  members: string[];
}

const PG = { library: 'pg', versions: '8' };
const POSTGRES_JS = { library: 'postgres.js', versions: '3.4 or 4' };
const DRIZZLE = { library: 'Drizzle', versions: '0.45' };

const PARTS = {
  /**
   * pg has no call that sends two statements with one Sync. It exports `Query` and `Connection`, but the package
   * imports no driver, and so takes both from the client.
   */
  pgBatch: {
    ...PG,
    owner: 'client',
    members: [
      'constructor.Query()',
      'connection.parse()',
      'connection.bind()',
      'connection.describe()',
      'connection.execute()',
      'connection.stream',
    ],
  },
  /**
   * Only the connection's event `readyForQuery` reports every end of a transaction. The client's
   * `getTransactionStatus()` is not yet updated when a statement fails, and `drain` waits for the queued statements.
   */
  pgStatus: { ...PG, owner: 'connection', members: ['prependListener()', 'off()'] },
  /**
   * postgres.js has no hook that can hold a statement back, or answer it in the server's place. The package must do
   * both after a refusal, and after the block of `grant.transaction`.
   */
  postgresJsStatement: {
    ...POSTGRES_JS,
    owner: 'statement',
    members: ['handler()', 'resolve()', 'reject()', 'strings'],
  },
  /**
   * Version 3 has no hook for a transaction's end, and keeps using a connection that has closed. It passes its
   * connection to a statement's option `onexecute`. The workaround also reads the pseudo-statement of `sql.reserve()`.
   */
  postgresJs3Connection: {
    ...POSTGRES_JS,
    owner: 'connection',
    members: ['execute()', 'connect()', 'end()', 'queue.push()', 'queue.remove()', 'reserved'],
  },
  /** In version 3, only the server's process id tells a connection's sessions apart. */
  postgresJs3Session: { ...POSTGRES_JS, owner: 'statement', members: ['state.pid'] },
  /**
   * All statements of a transaction pass through a statement's `connection.lease` in version 4. Its tracing channels
   * report them too, but cannot hold one back.
   */
  postgresJs4Lease: { ...POSTGRES_JS, owner: 'lease', members: ['send()', 'release()'] },
  /** The guard's statements must bypass Drizzle's log, and a transaction lacks the public `$client`. */
  drizzleSession: { ...DRIZZLE, owner: 'database', members: ['session.client'] },
  /** Each builder of relational queries has its own reference to the session, which a lent `tx` must replace too. */
  drizzleBuilder: { ...DRIZZLE, owner: 'query builder', members: ['session'] },
  /**
   * Vercel's MCP client has no option for a tool call's `_meta`, and hides its transport and whether it is connected.
   * The official SDK's `request` and `transport` are public.
   */
  vercelClient: {
    library: '@ai-sdk/mcp',
    versions: '1 or 2',
    owner: 'client',
    members: ['request()', 'transport', 'isClosed'],
  },
  /** The argument with which Vercel's client calls its own `request`. */
  vercelCall: { library: '@ai-sdk/mcp', versions: '1 or 2', owner: 'call', members: ['request.method'] },
} satisfies Record<string, Part>;

// These errors have neither a class nor a code, so only their texts identify them. A text cannot be checked in advance.
// If one changes, the caller gets the library's own error in place of the package's.

/** The messages of errors that mean a lost connection. */
export const DISCONNECT_MESSAGES = [
  // pg's messages. Knex prefixes them with the statement.
  /(^| - )Connection terminated|is not queryable$/,
  // Kysely's messages. The second comes from a failed rollback over postgres.js.
  /connection has been discarded$|_MARK_FOR_DISCARD_/,
  // TypeORM releases a query runner whose connection fails.
  /^Query runner already released|provided by a query runner was already released/,
];
/** Sequelize's message for a statement in a finished transaction. */
export const SEQUELIZE_FINISHED = /(commit|rollback) has been called on this transaction/;

export function requirePart(name: keyof typeof PARTS, object: unknown): void {
  const error = missingPart(name, object);
  if (error) throw error;
}

/** Returns the error that `requirePart` would throw. Use it in a library's callback, which must not throw. */
export function missingPart(name: keyof typeof PARTS, object: unknown): UsageError | undefined {
  const { library, versions, owner, members } = PARTS[name];
  const missing = members.find((member) => !hasMember(object, member));
  if (missing === undefined) return undefined;
  return new UsageError(
    `epochd cannot use this version of ${library}, because its ${owner} lacks the private member ${missing}; ` +
      `use ${library} ${versions}`,
  );
}

function hasMember(object: unknown, member: string): boolean {
  let found = object;
  for (const name of member.replace('()', '').split('.')) {
    if (!hasProperty(found, name)) return false;
    found = (found as Record<string, unknown>)[name];
  }
  return !member.endsWith('()') || typeof found === 'function';
}
