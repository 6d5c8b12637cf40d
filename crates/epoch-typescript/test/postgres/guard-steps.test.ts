// Tests the steps of a run against a guard: a stuck attempt is refused, and steps beside it go on.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { test, type TestContext } from 'node:test';
import { connect, type Fetch, type Grant, type ResumeOptions, withAttempt } from 'epochd';
import { RAISE_BARRIER } from '../../src/lease.js';
import { IS_LONG } from '../support/cluster.js';
import { type Db, DRIVERS, ORMS } from './drivers.js';
import { client, nodes, opened, subject } from './stage.js';

const WRITES = {
  transaction: (g: Grant, db: Db, sql: string) => g.transaction(db.root, (tx) => db.run(tx, sql)),
  execute: (g: Grant, db: Db, sql: string) => g.execute(db.root, sql),
  admit: (g: Grant, db: Db, sql: string) => db.begin((tx) => g.admit(tx).then(() => db.run(tx, sql))),
};

/** Starts a run. Its steps get no loss notices, as if they were paused, and `paths` lists what they call. */
async function run(t: TestContext, db: Db) {
  const row = subject();
  const paths: string[] = [];
  const deaf: Fetch = (url, init) => {
    paths.push(new URL(url).pathname);
    return url.endsWith('/losses') ? Promise.reject(new Error('cut off')) : fetch(url, init);
  };
  const unaware = connect({ endpoints: nodes.endpoints, fetch: deaf, barriers: [db.root] });
  t.after(() => unaware.close());
  const handle = await client.withGrant(row.scope, { ttl: '1h' }, (g) => g.detach());
  return { ...row, handle, paths, resume: (options: ResumeOptions) => unaware.resume(handle, options) };
}

test('a step that only reads loses no update to a stuck step', async (t) => {
  const db = await opened(t, 'pg');
  const { id, handle, resume, insert, stored } = await run(t, db);
  await using plain = connect({ endpoints: nodes.endpoints });
  const set = (g: Grant, total: number) => g.execute(db.root, `UPDATE report SET body = '${total}' WHERE id = '${id}'`);
  const stuck = await resume({ step: 1 });
  await stuck.execute(db.root, insert('0'));
  const addTen = async (barriers?: object[]) => {
    const [before] = await plain.withResumed(handle, { step: 2, barriers }, () => stored());
    const late = await set(stuck, 1).then(() => 1, () => 0);
    await plain.withResumed(handle, { step: 3, barriers: [db.root] }, (g) => set(g, Number(before) + 10));
    assert.deepEqual(await stored(), [String(late + 10)]);
  };
  await assert.rejects(addTen(), { name: 'UsageError', message: /^each step.*"Name the barriers"/ });
  await addTen([db.root]);
});

test('a step without a barrier is told to name it for the whole run', async (t) => {
  const db = await opened(t, 'pg');
  const { handle, insert, stored } = await run(t, db);
  const gateway = { [RAISE_BARRIER]: () => Promise.resolve() };
  await using other = connect({ endpoints: nodes.endpoints, barriers: [gateway] });
  const write = other.withResumed(handle, { step: 1 }, (g) => g.execute(db.root, insert('stale')));
  const message = /give connect\(\) barriers: .*every step.*start the run again.*"Name the barriers"/;
  await assert.rejects(write, { name: 'UsageError', message });
  assert.deepEqual(await stored(), []);
});

test("a step's intent may be built from the run's id, and not from the epoch", async (t) => {
  const db = await opened(t, 'pg');
  const { resume, insert, stored } = await run(t, db);
  const asksForRunId = { name: 'UsageError', message: /g\.runId.*"Number the steps of a run"/ };
  for (const attempt of [1, 2]) {
    await using g = await resume({ step: 1, attempt });
    const intent = `${g.epoch}:1`;
    await assert.rejects(g.execute(db.root, insert('doubled'), [], { intent }), asksForRunId);
    await assert.rejects(g.putRecord('doubled', { intent }), asksForRunId);
    await g.execute(db.root, insert('once'), [], { intent: `${g.runId}:1` });
  }
  assert.deepEqual(await stored(), ['once']);
});

test("a step's blocks in one attempt share its intent, unless they have numbers of their own", async (t) => {
  const db = await opened(t, 'pg');
  const { scope, resume, insert, stored } = await run(t, db);
  const write = async (body: string, attempt?: number) => {
    await using g = await resume({ step: 1, attempt });
    return await g.execute(db.root, insert(body), [], { intent: g.taskIntent() });
  };
  await withAttempt({ task: scope, attempt: 1 }, async () => {
    await write('debit');
    await assert.rejects(write('credit'), { name: 'IntentReused' });
    assert.equal((await write('debit', 2)).replayed, true);
  });
  await assert.rejects(write('credit', 2), { name: 'IntentReused' });
  assert.deepEqual(await stored(), ['debit']);
});

for (const driver of IS_LONG ? [...DRIVERS, ...ORMS] : ['pg', 'postgres3', 'drizzle/postgres', 'Knex']) {
  for (const [call, write] of Object.entries(WRITES)) {
    if (call === 'transaction' && ORMS.includes(driver)) continue;

    test(`${driver}, ${call}: a stuck step overwrites neither its retry nor a later step`, async (t) => {
      const db = await opened(t, driver);
      const { id, resume, insert, stored, refusals } = await run(t, db);
      const update = (body: string) => `UPDATE report SET body = '${body}' WHERE id = '${id}'`;
      const stuck = await resume({ step: 1 });
      const retry = await resume({ step: 1 });
      await write(retry, db, insert('draft'));
      await write(await resume({ step: 2 }), db, update('final'));
      for (const late of [stuck, retry]) {
        assert.equal(late.lost, false);
        const refused = late.run((g) => write(g, db, update('draft')));
        await assert.rejects(refused, { name: 'AttemptReplaced', recorded: true });
      }
      assert.deepEqual([await stored(), await refusals()], [['final'], ['EPOCH_SUPERSEDED', 'EPOCH_SUPERSEDED']]);
    });

    test(`${driver}, ${call}: a step follows when the step beside it is retried`, async (t) => {
      const db = await opened(t, driver);
      const { resume, insert, stored, refusals } = await run(t, db);
      const stuck = await resume({ step: 1 });
      const beside = await resume({ step: 2, besideFrom: 1 });
      assert.equal(beside.epoch, stuck.epoch);
      const retry = await resume({ step: 1 });
      await write(beside, db, insert('beside'));
      assert.deepEqual([beside.epoch, beside.lost, await refusals()], [retry.epoch, false, []]);
      await assert.rejects(write(stuck, db, insert('stuck')), /EPOCH_SUPERSEDED|is over/);
      assert.deepEqual(await stored(), ['beside']);
    });
  }
}

test("a retry's barrier alone refuses the stuck attempt, also without the cluster", async (t) => {
  const db = await opened(t, 'pg');
  const { handle, resume, insert, stored } = await run(t, db);
  const link = { isCut: false };
  const cut: Fetch = (url, init) =>
    link.isCut || url.endsWith('/losses') ? Promise.reject(new Error('cut off')) : fetch(url, init);
  await using cutOff = connect({ endpoints: nodes.endpoints, fetch: cut, deadline: '2s', barriers: [db.root] });
  const stuck = await cutOff.resume(handle, { step: 1 });
  link.isCut = true;
  await stuck.execute(db.root, insert('in time'));
  await resume({ step: 1 });
  await assert.rejects(stuck.execute(db.root, insert('late')), { name: 'Superseded' });
  assert.deepEqual(await stored(), ['in time']);
});

test('a step that hangs in its transaction does not block its retry', async (t) => {
  const [first, second] = [await opened(t, 'pg'), await opened(t, 'pg')];
  const { handle, resume, insert, stored } = await run(t, first);
  const events = new EventTarget();
  const hanging = (await resume({ step: 1 })).transaction(first.root, async (tx) => {
    await first.run(tx, insert('stuck'));
    events.dispatchEvent(new Event('hangs'));
    await once(events, 'wakes');
  });
  const refused = assert.rejects(hanging, { name: 'AttemptReplaced' });
  await once(events, 'hangs');
  await client.withResumed(handle, { step: 1, barriers: [second.root] }, (g) => g.execute(second.root, insert('retry')));
  events.dispatchEvent(new Event('wakes'));
  await refused;
  assert.deepEqual(await stored(), ['retry']);
});

test("a step's intent replays in its retry, and no write calls the cluster about the step", async (t) => {
  const db = await opened(t, 'pg');
  const { paths, resume, insert, stored } = await run(t, db);
  const replays = [];
  for (const [step, body] of [[1, 'a'], [1, 'again'], [2, 'b']] as const) {
    const g = await resume({ step });
    paths.length = 0;
    replays.push((await g.execute(db.root, insert(body), [], { intent: g.taskIntent() })).replayed);
    assert.deepEqual(paths.filter((path) => /resume|task/.test(path)), []);
  }
  assert.deepEqual([replays, await stored()], [[false, true, false], ['a', 'b']]);
});

test('a step of a revoked run is refused, and does not follow', async (t) => {
  const db = await opened(t, 'pg');
  const { scope, resume, insert, stored } = await run(t, db);
  const g = await resume({ step: 1 });
  await nodes.epochctl('revoke', scope);
  await client.withGrant(scope, { barriers: [db.root] }, () => undefined);
  await assert.rejects(g.execute(db.root, insert('late')), { name: 'Superseded' });
  assert.deepEqual(await stored(), []);
});
