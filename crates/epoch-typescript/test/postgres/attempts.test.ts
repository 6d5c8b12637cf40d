// Tests work that a job has abandoned, as after a time-out by `Promise.race`.

import assert from 'node:assert/strict';
import { EventEmitter, once } from 'node:events';
import { test } from 'node:test';
import type { Grant } from 'epochd';
import { fenceJobs } from 'epochd/bullmq';
import pg from 'pg';
import { client, opened, server, subject } from './stage.js';

for (const place of ['before', 'inside']) {
  for (const ending of ['a fallback', 'a failure']) {
    test(`after ${ending}, work that hung ${place} its transaction stores nothing`, async (t) => {
      const pool = new pg.Pool({ connectionString: server.url() });
      t.after(() => pool.end());
      const { id, scope, stored } = subject();
      const steps = new EventEmitter();
      const hang = () => {
        steps.emit('time-out');
        return once(steps, 'resume');
      };
      let work = Promise.resolve();
      const processor = fenceJobs(async () => {
        work = client.withGrant(scope, async (g) => {
          if (place === 'before') await hang();
          await g.transaction(pool, async (tx) => {
            if (place === 'inside') await hang();
            await tx.query("INSERT INTO report VALUES ($1, 'late')", [id]);
          });
        });
        await Promise.race([work, once(steps, 'time-out')]);
        if (ending === 'a failure') throw new Error('timed out');
      });
      await Promise.allSettled([processor({ id, queueQualifiedName: 'bull:a', timestamp: 1, attemptsStarted: 1 })]);
      steps.emit('resume');
      await assert.rejects(work, { name: 'GrantLost', message: /outlived its attempt/ });
      assert.deepEqual(await stored(), []);
    });
  }
}

for (const first of ['the commit', "the retry's write", "the retry's barrier"]) {
  test(`a driver's commit after its attempt gives one effect, if ${first} comes first`, async (t) => {
    const [late, db] = [await opened(t, 'pg'), await opened(t, 'pg')];
    const { id, scope, insert, stored } = subject();
    const job = { id, queueQualifiedName: 'bull:a', timestamp: 1 };
    const steps = new EventEmitter();
    let hasCommitted = false;
    const hang = async (g: Grant) => {
      await late.begin(async (tx) => {
        (tx as pg.PoolClient).on('error', () => undefined);
        await g.admit(tx, { intent: g.taskIntent() });
        await late.run(tx, insert('late'));
        steps.emit('time-out');
        await once(steps, 'resume');
      });
      hasCommitted = true;
    };
    let work = Promise.resolve();
    await fenceJobs(() => {
      work = client.withGrant(scope, hang);
      return Promise.race([work, once(steps, 'time-out')]);
    })({ ...job, attemptsStarted: 1 });
    const resume = () => {
      steps.emit('resume');
      return assert.rejects(work, { name: 'AttemptReplaced' });
    };
    const retry = async (g: Grant) => {
      if (first === "the retry's barrier") await g.advance(db.root);
      if (first !== "the retry's write") await resume();
      await g.transaction(db.root, { intent: g.taskIntent() }, async (tx, { replayed }) => {
        if (!replayed) await db.run(tx, insert('retry'));
      });
    };
    await fenceJobs(() => client.withGrant(scope, retry))({ ...job, attemptsStarted: 2 });
    await resume();
    assert.deepEqual([hasCommitted, await stored()], first === 'the commit' ? [true, ['late']] : [false, ['retry']]);
  });
}
