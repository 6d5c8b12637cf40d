// Tenants that each have a Redis database, and whose jobs have equal names, data, ids and timestamps.

import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import type { TestContext } from 'node:test';
import { type Job, type JobsOptions, type Processor, Queue, Worker } from 'bullmq';
import { fenceJobs } from 'epochd/bullmq';
import { client, opened, subject } from '../postgres/stage.js';
import { until } from '../support/cluster.js';
import { outcomeOf, REDIS_URL } from './bullmq.js';

export class Tenants {
  readonly #queueName = randomUUID();

  constructor(private readonly t: TestContext) {}

  /** Adds the tenant's first job, and starts the tenant's worker. */
  async submit(tenant: number, processor: Processor | string, options: JobsOptions = {}, sandbox: object = {}) {
    const connection = { url: `${REDIS_URL}/${tenant}` };
    const queue = new Queue(this.#queueName, { connection });
    const worker = new Worker(queue.name, processor, { connection, ...sandbox });
    this.t.after(() => Promise.all([worker.close(true), queue.close()]));
    const job = await queue.add('report', {}, { timestamp: 7, ...options });
    return { job, outcome: () => outcomeOf(queue, job) };
  }
}

/** One tenant's retry replaces its stuck attempt. Others' jobs hold their scopes meanwhile, or start afterwards. */
export async function oneTenantRetries(t: TestContext, count: number): Promise<void> {
  const db = await opened(t, 'pg');
  const tenants = new Tenants(t);
  const rows = Array.from({ length: count }, subject);
  let holders = 0;
  let hasRetried = false;

  const submit = (tenant: number) => {
    const { scope, insert } = rows[tenant] ?? assert.fail();
    const processor = fenceJobs(async ({ attemptsStarted }: Job) => {
      if (tenant === 0 && attemptsStarted === 1) {
        await client.grant(scope);
        await until(() => holders === count - 2);
        throw new Error('timed out');
      }
      return client.withGrant(scope, { barriers: [db.root] }, async (g) => {
        holders++;
        hasRetried ||= tenant === 0;
        await until(() => hasRetried);
        await g.transaction(db.root, { intent: g.taskIntent() }, async (tx, { replayed }) => {
          if (!replayed) await db.run(tx, insert('report'));
        });
        return 'done';
      });
    });
    return tenants.submit(tenant, processor, { attempts: tenant === 0 ? 2 : 1 });
  };
  const jobs = await Promise.all(rows.slice(0, -1).map((_, tenant) => submit(tenant)));
  await until(() => hasRetried);
  jobs.push(await submit(count - 1));

  assert.deepEqual(await Promise.all(jobs.map(({ outcome }) => outcome())), Array(count).fill('done'));
  assert.deepEqual(await Promise.all(rows.map(({ stored }) => stored())), Array(count).fill(['report']));
}
