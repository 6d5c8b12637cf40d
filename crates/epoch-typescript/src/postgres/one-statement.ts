// Refuses a text with several statements, in which a COMMIT would end the admission early.
//
// The drivers run such a text without complaint if it has no parameters. The tokens follow PostgreSQL's lexical rules,
// with the default `standard_conforming_strings`. A quote or comment that is not closed runs to the end.

import { UsageError } from '../errors.js';

const LETTERS = String.raw`A-Za-z_\x80-\uffff`;
const TOKEN = [
  String.raw`(?<blank>[ \t\n\r\f\v]+|--[^\r\n]*)|/\*`,
  String.raw`[eE]'(?:[^'\\]+|\\.|'')*'?|'[^']*'?|"[^"]*"?`,
  String.raw`(?<tag>\$(?:[${LETTERS}][${LETTERS}0-9]*)?\$).*?(?:\k<tag>|$)`,
  String.raw`[${LETTERS}][${LETTERS}0-9$]*|.`,
].join('|');

export function requireOneStatement(sql: string): void {
  if (!hasSeveralStatements(sql)) return;
  throw new UsageError(
    'execute takes one statement, and this text has several; nothing has run, so send them in grant.transaction',
  );
}

export function hasSeveralStatements(text: string): boolean {
  if (!text.includes(';')) return false;
  const shape = [...tokens(text)].map((token) => (token === ';' ? ';' : 'x')).join('');
  return /x;+x/.test(shape);
}

function* tokens(text: string): Generator<string> {
  const pattern = new RegExp(TOKEN, 'sy');
  for (let token = pattern.exec(text); token; token = pattern.exec(text)) {
    if (token[0] === '/*') pattern.lastIndex = endOfComment(text, pattern.lastIndex);
    else if (!token.groups?.blank) yield token[0];
  }
}

function endOfComment(text: string, start: number): number {
  const edges = /\/\*|\*\//g;
  edges.lastIndex = start;
  let depth = 1;
  for (const edge of text.matchAll(edges)) {
    depth += edge[0] === '/*' ? 1 : -1;
    if (depth === 0) return edge.index + 2;
  }
  return text.length;
}
