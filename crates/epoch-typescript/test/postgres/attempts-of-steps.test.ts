// Tests the attempts of one step. They share the resumed grant's epoch, so the fence alone cannot order them.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { test, type TestContext } from 'node:test';
import { connect, type Fetch, type Grant } from 'epochd';
import { IS_LONG } from '../support/cluster.js';
import { DRIVERS } from './drivers.js';
import { client, nodes, opened, subject } from './stage.js';

async function step() {
  const row = subject();
  const handle = await client.withGrant(row.scope, (g) => g.detach());
  return { ...row, resume: (attempt: number, by = client) => by.resume(handle, { task: row.id, attempt }) };
}

/** Returns a client that cannot reach the paths that match `hidden`. */
function without(hidden: RegExp) {
  const filtered: Fetch = (url, init) => (hidden.test(url) ? Promise.reject(new Error('cut off')) : fetch(url, init));
  return connect({ endpoints: nodes.endpoints, fetch: filtered, deadline: '2s' });
}

for (const driver of IS_LONG ? DRIVERS : ['pg', 'drizzle/postgres']) {
  for (const call of ['transaction', 'admit']) {
    const open = async (t: TestContext) => {
      const db = await opened(t, driver);
      const write = (g: Grant, work: (tx: unknown) => Promise<unknown>) =>
        call === 'transaction'
          ? g.transaction(db.root, work)
          : db.begin((tx) => g.admit(tx).then(() => work(tx)));
      return { db, write };
    };

    test(`${driver}, ${call}: a late attempt that has not heard of its retry stores nothing`, async (t) => {
      const [{ db, write }, { resume, insert, stored }] = await Promise.all([open(t), step()]);
      await using unaware = without(/losses$/);
      const late = await resume(1, unaware);
      await using retry = await resume(2);
      await write(retry, (tx) => db.run(tx, insert('retry')));
      assert.equal(late.lost, false);
      await assert.rejects(write(late, (tx) => db.run(tx, insert('late'))), { name: 'AttemptReplaced' });
      assert.deepEqual(await stored(), ['retry']);
    });

    test(`${driver}, ${call}: an attempt that hangs in its transaction does not block its retry`, async (t) => {
      const [first, second, { resume, insert, stored }] = await Promise.all([open(t), open(t), step()]);
      const events = new EventTarget();
      const hanging = first.write(await resume(1), async (tx) => {
        await first.db.run(tx, insert('stuck'));
        events.dispatchEvent(new Event('hangs'));
        await once(events, 'wakes');
      });
      const refused = assert.rejects(hanging, /AttemptReplaced|GrantLost|guard refused/);
      await once(events, 'hangs');
      await using retry = await resume(2);
      await second.write(retry, (tx) => second.db.run(tx, insert('retry')));
      events.dispatchEvent(new Event('wakes'));
      await refused;
      assert.deepEqual(await stored(), ['retry']);
    });
  }
}

test('a step stores nothing if the cluster cannot confirm its attempt', async (t) => {
  const [db, { resume, insert, stored }] = await Promise.all([opened(t, 'pg'), step()]);
  await using unsure = without(/\/v1\/task/);
  const g = await resume(1, unsure);
  await assert.rejects(g.transaction(db.root, (tx) => db.run(tx, insert('unsure'))), { name: 'Unavailable' });
  assert.deepEqual([await stored(), g.lost], [[], false]);
});
