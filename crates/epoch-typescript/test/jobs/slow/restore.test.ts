// Tests a BullMQ job that ends after a snapshot of Valkey, and runs again when that snapshot is restored.

import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { test, type TestContext } from 'node:test';
import { type Job, Queue, Worker } from 'bullmq';
import { fenceJobs } from 'epochd/bullmq';
import { Redis } from 'ioredis';
import { client, opened, subject } from '../../postgres/stage.js';
import { outcomeOf, REDIS_URL, startValkey } from '../bullmq.js';

interface Story {
  uniqueIds: boolean;
  /** The attempt that writes before the restore. If it is above 3, none does. */
  writer: number;
}

/** Runs a job with three attempts to its end, and returns the queue and the job as they are after the restore. */
async function restored(t: TestContext, { uniqueIds, writer }: Story) {
  const db = await opened(t, 'pg');
  const { scope, insert, stored } = subject();
  const name = randomUUID();
  const open = (url: string) => {
    const queue = new Queue(name, { connection: { url } });
    t.after(() => queue.close());
    return queue;
  };
  const serve = (url: string, failures: number) => {
    const write = ({ attemptsStarted }: Job) =>
      client.withGrant(scope, async (g) => {
        if (attemptsStarted <= failures) throw new Error('failed');
        return g.transaction(db.root, { intent: g.taskIntent() }, async (tx, { replayed }) => {
          if (!replayed) await db.run(tx, insert('report'));
          return replayed ? 'replayed' : 'written';
        });
      });
    const worker = new Worker(name, fenceJobs(write, { uniqueIds }), { connection: { url } });
    t.after(() => worker.close());
  };

  const original = open(REDIS_URL);
  const added = await original.add('a', {}, { attempts: 3 });
  const redis = new Redis(REDIS_URL);
  await redis.save().finally(() => redis.quit());
  serve(REDIS_URL, writer - 1);
  await outcomeOf(original, added);
  const lost = await original.add('added after the snapshot', {}, { attempts: 3 });
  await outcomeOf(original, lost);
  const effectsBefore = (await stored()).length;

  const url = await startValkey();
  const queue = open(url);
  const job = (await queue.getJob(added.id ?? '')) ?? assert.fail('the snapshot lacks the job');
  serve(url, 0);
  return { queue, job, lostId: lost.id, newEffects: async () => (await stored()).length - effectsBefore };
}

for (const uniqueIds of [false, true]) {
  const setting = uniqueIds ? 'with uniqueIds' : 'by default';

  test(`${setting}, a job is refused loudly until its count has caught up, and then writes`, async (t) => {
    const { queue, job, newEffects } = await restored(t, { uniqueIds, writer: 4 });
    assert.deepEqual([await outcomeOf(queue, job), await newEffects()], ['written', 1]);
    const failures = (await queue.getJob(job.id ?? ''))?.stacktrace?.map((trace) => trace.split(':')[0]);
    assert.deepEqual(failures, ['AttemptReplaced', 'AttemptReplaced']);
  });

  for (const writer of [1, 3]) {
    test(`${setting}, a job whose attempt ${writer} had written does not write again`, async (t) => {
      const { queue, job, newEffects } = await restored(t, { uniqueIds, writer });
      if (!uniqueIds) {
        assert.match(String(await outcomeOf(queue, job)), /If Redis was restored.* retry the job/);
        await job.retry();
      }
      assert.deepEqual([await outcomeOf(queue, job), await newEffects()], ['replayed', 0]);
    });
  }
}

test('a new job writes, although the restored counter gives it a used id', async (t) => {
  const { queue, lostId, newEffects } = await restored(t, { uniqueIds: true, writer: 2 });
  const job = await queue.add('a', {});
  assert.deepEqual([job.id, await outcomeOf(queue, job), await newEffects()], [lostId, 'written', 1]);
});
