// Scope templates. Each value is formatted as the PostgreSQL guard formats the same value from a column.

import { UsageError } from './errors.js';
import { checkScope, kindOf, text } from './values.js';

export type ScopeValue = string | number | bigint | boolean;

/**
 * Fills a template: `scope('tenants/{tenant}/{id}', { tenant: 'acme', id: 7
 * })`. Write `{{` and `}}` for literal braces. Throws `UsageError` if two different values could give the
 * same scope, or one value two scopes.
 */
export function scope(template: string, values: Readonly<Record<string, ScopeValue>>): string {
  const { prefix, placeholders } = parse(text('the template', template));
  let filled = prefix;
  for (const [index, { name, separator }] of placeholders.entries()) {
    const where = `{${name}} in the scope ${JSON.stringify(template)}`;
    const value = (Object(values) as Record<string, unknown>)[name];
    const spelled = spell(where, value);
    // Remove a number's minus sign before the check below, because that sign cannot be mistaken for a separator.
    const unsigned = typeof value === 'string' ? spelled : spelled.replace('-', '');
    if (index < placeholders.length - 1) requireClearEnd(where, unsigned, separator);
    filled += spelled + separator;
  }
  return checkScope(filled);
}

function parse(template: string) {
  const start = { separator: '' };
  const placeholders: { name: string; separator: string }[] = [];
  for (const [piece, name] of template.matchAll(/\{\{|\}\}|\{([^{}]+)\}|[^]/g)) {
    if (piece === '{' || piece === '}') {
      throw new UsageError(`the scope ${JSON.stringify(template)} has a single ${piece}; write {name}, or double it`);
    }
    if (name) placeholders.push({ name, separator: '' });
    else (placeholders.at(-1) ?? start).separator += piece.charAt(0);
  }
  return { prefix: start.separator, placeholders };
}

function spell(where: string, value: unknown): string {
  if (['string', 'boolean', 'bigint'].includes(typeof value) || Number.isSafeInteger(value)) return String(value);
  if (value === undefined || value === null) {
    throw new UsageError(`${where} has no value; if the database generates the id, get it before the grant`);
  }
  const shown = typeof value === 'number' ? value : `of the type ${kindOf(value)}`;
  throw new UsageError(`${where} is ${shown}, which has several spellings; pass text, a safe integer or a bigint`);
}

/** Throws unless it is clear where a value ends. Otherwise (acme, eu/1) and (acme/eu, 1) would share a scope. */
function requireClearEnd(where: string, spelled: string, separator: string): void {
  const risk = 'so different values could share a scope';
  if (!separator) {
    throw new UsageError(`${where} is followed directly by another placeholder, ${risk}; put a / between them`);
  }
  if ((spelled + separator).indexOf(separator) < spelled.length) {
    throw new UsageError(
      `${where} is ${JSON.stringify(spelled)}, which runs into the ${JSON.stringify(separator)} after it, ${risk}; ` +
        'make it the last placeholder, or choose another separator',
    );
  }
}
