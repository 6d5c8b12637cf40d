// Tests the manual's row for pg-boss.

import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { after, test, type TestContext } from 'node:test';
import { type Grant, withAttempt } from 'epochd';
import { type JobWithMetadata, PgBoss } from 'pg-boss';
import { admin, client, opened, server, subject } from '../../postgres/stage.js';
import { until } from '../../support/cluster.js';

const boss = new PgBoss({ connectionString: server.url('admin'), supervise: false, schedule: false });
// The database may stop before pg-boss does.
await boss.on('error', () => undefined).start();
after(() => boss.stop({ graceful: false }));

const attemptOf = ({ name, id, createdOn, retryCount }: JobWithMetadata) => ({
  task: `pg-boss/${name}/${id}/${createdOn.getTime()}`,
  attempt: retryCount + 1,
});

/** Starts two workers on a new queue. Each delivery runs `around` with its grant and a function that writes. */
async function serve(t: TestContext, around: (g: Grant, write: () => Promise<void>) => Promise<void>) {
  const db = await opened(t, 'pg');
  const { id: name, scope, insert, stored } = subject();
  const errors: string[] = [];
  const write = (g: Grant) =>
    g.transaction(db.root, { intent: g.taskIntent() }, async (tx, { replayed }) => {
      if (!replayed) await db.run(tx, insert(`attempt ${String(g.attempt)}`));
    });
  const work = () => client.withGrant(scope, { barriers: [db.root] }, (g) => around(g, () => write(g)));

  await boss.createQueue(`${name}-dead`);
  await boss.createQueue(name, { retryLimit: 1, deadLetter: `${name}-dead` });
  const options = { includeMetadata: true, localConcurrency: 2, pollingIntervalSeconds: 0.5 } as const;
  await boss.work(name, options, ([job]: JobWithMetadata[]) =>
    withAttempt(attemptOf(job ?? assert.fail()), work).catch((error: unknown) => {
      errors.push((error as Error).name);
      throw error;
    }),
  );
  t.after(() => boss.offWork(name));

  const id = randomUUID();
  const stateOf = async () => (await boss.findJobs(name, { id }))[0]?.state;
  const ending = () => until(async () => /completed|failed/.exec((await stateOf()) ?? '')?.[0]);
  return { name, id, send: () => boss.send(name, {}, { id }), ending, errors, stored };
}

test('a retry replaces a stuck attempt, whose error does not fail the retry', async (t) => {
  let newest = 0;
  const { name, id, send, ending, errors, stored } = await serve(t, async (g, write) => {
    newest = g.attempt ?? 0;
    await until(() => (g.attempt === 1 ? newest === 2 : errors.length));
    await write();
  });
  await send();
  await until(() => newest);
  await boss.fail(name, id);
  assert.deepEqual([await ending(), errors, await stored()], ['completed', ['AttemptReplaced'], ['attempt 2']]);
});

test('a retry by pg-boss or by hand does not repeat the write', async (t) => {
  const { name, id, send, ending, stored } = await serve(t, async (g, write) => {
    await write();
    assert.equal(g.attempt, 3);
  });
  await send();
  assert.equal(await ending(), 'failed');
  await boss.retry(name, id);
  assert.deepEqual([await ending(), await stored()], ['completed', ['attempt 1']]);
});

test('an id that is used again is a new task', async (t) => {
  const { name, id, send, ending, stored } = await serve(t, async (g, write) => {
    assert.equal(g.attempt, 2);
    await write();
  });
  for (let count = 0; count < 2; count++) {
    await send();
    assert.equal(await ending(), 'completed');
    await boss.deleteJob(name, id);
  }
  assert.deepEqual(await stored(), ['attempt 2', 'attempt 2']);
});

test('a redriven job is a new task, and writes again', async (t) => {
  let hasFailed = false;
  const { name, send, ending, stored } = await serve(t, async (_g, write) => {
    await write();
    assert.ok(hasFailed);
  });
  await send();
  hasFailed = (await ending()) === 'failed';
  assert.equal(await boss.redrive(`${name}-dead`), 1);
  await until(async () => (await stored()).length === 2);
});

test('a restored job is refused loudly until its count has caught up, and does not write again', async (t) => {
  const { name, send, ending, errors, stored } = await serve(t, async (g, write) => {
    assert.equal(g.attempt, 2);
    await write();
  });
  await boss.pauseQueue(name);
  await send();
  await admin(`CREATE TABLE snapshot AS SELECT * FROM pgboss.job WHERE name = '${name}'`);
  await boss.resumeQueue(name);
  assert.equal(await ending(), 'completed');
  await admin(`DELETE FROM pgboss.job WHERE name = '${name}'; INSERT INTO pgboss.job TABLE snapshot`);
  assert.deepEqual([await ending(), errors.slice(1), await stored()], ['completed', ['AttemptReplaced'], ['attempt 2']]);
});
