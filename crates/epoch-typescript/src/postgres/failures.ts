// Reads the errors of all drivers.

import { type Detail, fromDetail, NotReady } from '../errors.js';

type Fields = Record<string, unknown>;

/** By SQLSTATE, by the codes of postgres.js, and by those of sockets. */
const DISCONNECT_CODES = /^(08...|57P0[125]|25P0[34]|CONNECTION_(CLOSED|DESTROYED)|ECONNRESET|EPIPE)$/;
/** These have no code. */
const DISCONNECT_MESSAGES = [
  // Of pg. Knex puts the statement in front.
  /(^| - )Connection terminated|is not queryable$/,
  // Of Kysely. The second is a failed rollback over postgres.js.
  /connection has been discarded$|_MARK_FOR_DISCARD_/,
  // TypeORM releases a query runner whose connection fails.
  /^Query runner already released|provided by a query runner was already released/,
];
/** Causes can form a loop. */
const CAUSES_MAX = 8;

export function sqlState(error: unknown): string {
  const { code } = Object(error) as Fields;
  return typeof code === 'string' ? code : '';
}

/** The error that this one wraps. TypeORM and Sequelize have their own names for it. */
export function causeOf(error: unknown): unknown {
  const { cause, driverError, original } = Object(error) as Fields;
  return cause ?? driverError ?? original;
}

/** Whether the connection was lost, or the server ended its session. */
export function isDisconnect(error: unknown): boolean {
  for (let depth = 0; error && depth < CAUSES_MAX; depth++) {
    const message = String((error as Fields).message);
    if (DISCONNECT_CODES.test(sqlState(error)) || DISCONNECT_MESSAGES.some((text) => text.test(message))) return true;
    error = causeOf(error);
  }
  return false;
}

/** The package's error for a failed call to the guard, if it has one. */
export function translated(error: unknown, schema: string): unknown {
  const state = sqlState(error);
  const { detail } = Object(error) as Fields;
  if (state.startsWith('ZE') && typeof detail === 'string') return fromDetail(JSON.parse(detail) as Detail);
  const missing = `the guard is not installed in schema ${schema}; run \`epochctl guard install\``;
  const message = {
    '3F000': `${missing}, or give connect() the guardSchema that it has`,
    '42883': `${missing}, which also upgrades it`,
    '42501': 'this role may not use the guard; allow it with `epochctl guard install --writer`',
  }[state];
  return message ? new NotReady(message, { reason: 'NOT_READY' }, { cause: error }) : error;
}

/** Changes the error itself, since postgres.js keeps it and throws it again at the commit. */
export function redact(error: unknown, certificate: string): void {
  const fields = Object(error) as Fields;
  for (const name of Object.getOwnPropertyNames(fields)) {
    const value = fields[name];
    if (typeof value === 'string') Reflect.set(fields, name, value.replaceAll(certificate, '<certificate>'));
    else if (Array.isArray(value)) redact(value, certificate);
  }
}
