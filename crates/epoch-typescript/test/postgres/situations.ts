// Runs the situations in the repository's tests/situations.txt. That file explains them and their outcomes.

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { type Grant, GrantLost, scope, type ScopeValue, Superseded, UsageError } from 'epochd';
import { IS_LONG, setting, until } from '../support/cluster.js';
import { type Db, DRIVERS } from './drivers.js';
import { admin, client, nodes, opened, subject } from './stage.js';

type Step = (tx: unknown) => unknown;

const OWN_ERROR = new Error('mine');

await admin(`CREATE TABLE protected (scope text, entry text); CREATE TABLE plain (LIKE protected);
  GRANT INSERT ON protected, plain TO app; SELECT epoch_guard.protect('protected', '{scope}')`);

function situationsOf(g: Grant, db: Db, elsewhere: Db): Record<string, () => Promise<unknown>> {
  const run = (sql: string) => (tx: unknown) => db.run(tx, sql);
  const write = (entry: string, name = g.scope) => run(`INSERT INTO protected VALUES ('${name}', '${entry}')`);
  const note = (entry: string) => run(`INSERT INTO plain VALUES ('${g.scope}', '${entry}')`);
  const fail = run('SELECT 1/0');
  const caught = (step: Step) => (tx: unknown) => assert.rejects(async () => await step(tx));
  const block = (steps: Step[], { on = db, intent }: { on?: Db; intent?: string } = {}) =>
    g.transaction(on.root, { intent }, async (tx, { replayed }) => {
      if (replayed) return 'replayed';
      for (const step of steps) await step(tx);
      return 'ok';
    });
  const revoke = () => nodes.epochctl('revoke', g.scope).then(() => until(() => g.lost));
  const underGrant = (name: string, step: Step) => client.withGrant(name, (h) => h.transaction(elsewhere.root, step));
  const replace = () => revoke().then(() => underGrant(g.scope, write('s')));
  const second = () => block([write('b')], { on: elsewhere });
  const retry = () => block([write('b')], { intent: 'i' });
  return {
    commit: () => block([write('a')]),
    replay: () => block([write('a')], { intent: 'i' }).then(retry),
    replaced_before: () => replace().then(() => block([write('a')])),
    revoked_before: () => revoke().then(() => block([write('a')])),
    replaced_inside() {
      // Also wait for the successor: postgres.js rejects as soon as the connection closes, before the
      // successor commits.
      let replaced: Promise<unknown> | undefined;
      return block([write('a'), () => (replaced = replace()), write('b')]).finally(() => replaced);
    },
    own_error: () => block([write('a'), () => Promise.reject(OWN_ERROR)]),
    sql_error: () => block([write('a'), fail]),
    caught_error: () => block([write('a'), caught(fail)]),
    caught_error_then_retry: () => assert.rejects(block([write('a'), caught(fail)], { intent: 'i' })).then(retry),
    caught_refusal: () => block([write('a'), caught(write('x', 'another'))]),
    caught_in_savepoint: () => block([write('a'), caught((tx) => db.nested(tx, fail)), write('b')]),
    rollback_inside: () => block([write('a'), run('ROLLBACK')]),
    nested_same_connection: () => block([write('a'), () => block([write('b')])]),
    nested_elsewhere: () => block([write('a'), second]),
    nested_caught: () => block([write('a'), caught(second), write('c')]),
    nested_barrier: () => block([write('a'), () => g.advance(elsewhere.root)]),
    nested_other_scope: () => block([write('a'), () => underGrant(subject().scope, note('b'))]),
    side_by_side: () => Promise.all([block([write('a')]), second()]),
    async handle_after_block() {
      let handle: unknown;
      await block([write('a'), (tx) => (handle = tx)]);
      return write('b')(handle);
    },
    async grant_after_release() {
      await block([write('a')]);
      await g.release();
      return block([write('b')]);
    },
  };
}

function wordFor(error: unknown): string {
  if (error instanceof Superseded) return 'superseded';
  if (error instanceof GrantLost) return 'lost';
  if (error instanceof UsageError) return error.message.includes('was aborted') ? 'aborted' : 'usage';
  const { code, cause } = error as { code?: string; cause?: unknown };
  if (error === OWN_ERROR || code === '22012') return 'own';
  // Drizzle wraps the errors of statements.
  if (cause) return wordFor(cause);
  throw error;
}

function fillTemplate([template = '', type = '', value = '']: string[]): string[] {
  const parsers: Record<string, (text: string) => ScopeValue> = {
    text: String,
    bigint: BigInt,
    float8: Number,
    boolean: (text) => text === 'true',
  };
  const parse = parsers[type] ?? assert.fail(`no type ${type}`);
  try {
    return ['ok', scope(template, { a: value === 'NULL' ? (null as never) : parse(value), b: 'eu/1' })];
  } catch (error) {
    return [wordFor(error), '-'];
  }
}

const rows = readFileSync(join(setting('EPOCHD_TEST_PACKAGE'), '../../tests/situations.txt'), 'utf8')
  .split('\n')
  .filter((line) => line.trim() && !line.startsWith('#'))
  .map((line) => line.split('|').map((cell) => cell.trim()));
assert.ok(rows.length > 0);

for (const row of rows) {
  const [name = '', language = ''] = row;
  assert.match(language, /^(all|rust|python|typescript)$/);
  if (language !== 'all') continue;
  const expected = (rows.find((other) => other[0] === name && other[1] === 'typescript') ?? row).slice(2, 4);
  if (row.length > 4) {
    test(`situation ${name}`, () => assert.deepEqual(fillTemplate(row.slice(4)), expected));
    continue;
  }
  for (const driver of IS_LONG ? DRIVERS : ['pg']) {
    test(`${driver}: situation ${name}`, { timeout: 120_000 }, async (t) => {
      const g = await client.grant(subject().scope);
      t.after(() => g.release());
      const situation = situationsOf(g, await opened(t, driver), await opened(t, driver))[name];
      assert.ok(situation, 'this runner does not know the situation');
      const told = await situation().then((result) => (result === 'replayed' ? result : 'ok'), wordFor);
      const entries = 'SELECT entry FROM (TABLE protected UNION ALL TABLE plain) t WHERE scope = $1 ORDER BY 1';
      const stored = (await admin(entries, g.scope)).join(' ') || '-';
      assert.deepEqual([told, stored], expected);
    });
  }
}
