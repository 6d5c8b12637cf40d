// Classifies the errors of all supported drivers.

import { type Detail, type EpochError, fromDetail, NotReady, upgradeStep } from '../errors.js';
import { DISCONNECT_MESSAGES } from '../private-parts.js';
import { hasProperty } from '../values.js';

type Fields = Record<string, unknown>;

/** The codes of a lost connection: SQLSTATEs, the codes of postgres.js, and socket errors. */
const DISCONNECT_CODES = /^(08...|57P0[125]|25P0[34]|CONNECTION_(CLOSED|DESTROYED)|ECONNRESET|EPIPE)$/;
/** How many nested causes are examined. The limit is needed because causes can form a loop. */
const CAUSES_MAX = 8;
const NEEDS_VERSION =
  `this package needs the guard of epochd 0.2.0 or later ${upgradeStep('Stop a cluster older than 0.2.0')}`;

export function sqlState(error: unknown): string {
  const { code } = Object(error) as Fields;
  return typeof code === 'string' ? code : '';
}

/** Returns the error that `error` wraps. TypeORM and Sequelize do not call that property `cause`. */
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

/** Whether the error is the server's answer to a statement, which proves that its transaction is not stored. */
export function isRolledBack(error: unknown): boolean {
  return hasProperty(error, 'severity') && !isDisconnect(error);
}

/** Turns the error of a call to the guard into one of the package's errors. Other errors are returned unchanged. */
export function translated(error: unknown, schema: string): unknown {
  const state = sqlState(error);
  const { detail } = Object(error) as Fields;
  if (state.startsWith('ZE') && typeof detail === 'string') return refusalOf(JSON.parse(detail) as Detail);
  const install = 'run `epochctl guard install`';
  const message = {
    '3F000': `the guard is not installed in schema ${schema}; ${install}, or give connect() its guardSchema`,
    '42883': `the guard in schema ${schema} is missing or outdated; ${install}; ${NEEDS_VERSION}`,
    '42501': 'this role may not use the guard; allow it with `epochctl guard install --writer`',
  }[state];
  return message ? new NotReady(message, { reason: 'NOT_READY' }, { cause: error }) : error;
}

function refusalOf(detail: Detail): EpochError {
  if (detail.check !== 'version') return fromDetail(detail);
  return fromDetail({ ...detail, next_step: `${String(detail.next_step)}; ${NEEDS_VERSION}` });
}

/** Removes the certificate from `error` in place, because postgres.js throws the same object again at the commit. */
export function redact(error: unknown, certificate: string): void {
  const fields = Object(error) as Fields;
  for (const name of Object.getOwnPropertyNames(fields)) {
    const value = fields[name];
    if (typeof value === 'string') Reflect.set(fields, name, value.replaceAll(certificate, '<certificate>'));
    else if (Array.isArray(value)) redact(value, certificate);
  }
}
