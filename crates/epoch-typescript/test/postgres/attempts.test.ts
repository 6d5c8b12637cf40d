// Work that a job has given up, as after a time-out by `Promise.race`.

import assert from 'node:assert/strict';
import { EventEmitter, once } from 'node:events';
import { test } from 'node:test';
import { fenceJobs } from 'epochd/bullmq';
import pg from 'pg';
import { client, server, subject } from './stage.js';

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
