// Checks that a text is one statement, which stays inside its admitted transaction.
//
// The drivers run several statements if they have no parameters, and a COMMIT among them would end the admission early.
// A text without a statement would use up its intent.
//
// The tokens follow PostgreSQL's lexical rules, with the default `standard_conforming_strings`. A quote or comment that
// is not closed runs to the end.

import { UsageError } from '../errors.js';

const LETTERS = String.raw`A-Za-z_\x80-\uffff`;
/** The end of a string that goes on in a later line. */
const CONTINUATION = String.raw`'[ \t\f]*(?:--[^\r\n]*)?[\r\n](?:[ \t\n\r\f\v]|--[^\r\n]*[\r\n])*'`;
const TOKEN = [
  String.raw`(?<blank>[ \t\n\r\f\v]+|--[^\r\n]*)|/\*`,
  String.raw`[eE]'(?:[^'\\]+|\\.|''|${CONTINUATION})*'?|'[^']*'?|"[^"]*"?`,
  String.raw`(?<tag>\$(?:[${LETTERS}][${LETTERS}0-9]*)?\$).*?(?:\k<tag>|$)`,
  String.raw`[${LETTERS}][${LETTERS}0-9$]*|.`,
].join('|');
const TRANSACTION_WORDS = ['ABORT', 'BEGIN', 'COMMIT', 'END', 'PREPARE', 'ROLLBACK', 'START'];

export function requireOneStatement(text: string): void {
  const problem = problemOf(text);
  if (problem === undefined) return;
  throw new UsageError(
    `execute runs one statement in a transaction of its own, but ${problem}; nothing has run, ` +
      'so correct the text, or send several statements in grant.transaction',
  );
}

function problemOf(text: string): string | undefined {
  const starts = statementStarts(text);
  const word = starts.next().value?.[0].toUpperCase();
  if (word === undefined) return 'this text has none';
  if (TRANSACTION_WORDS.includes(word)) return `this text begins with ${word}`;
  const second = /;\s*[^;\s]/.test(text) ? starts.next().value : undefined;
  return second && `this text has a second one at character ${second.index + 1}`;
}

/** Yields the first token of each statement. */
export function* statementStarts(text: string): Generator<RegExpExecArray, undefined> {
  const pattern = new RegExp(TOKEN, 'sy');
  let isBetween = true;
  for (let token = pattern.exec(text); token; token = pattern.exec(text)) {
    if (token[0] === '/*') {
      pattern.lastIndex = endOfComment(text, pattern.lastIndex);
    } else if (token[0] === ';') {
      isBetween = true;
    } else if (isBetween && !token.groups?.blank) {
      isBetween = false;
      yield token;
    }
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
