// Tests BullMQ jobs of different Redis databases that have equal ids and timestamps.

import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { resolve } from 'node:path';
import { test, type TestContext } from 'node:test';
import type { Job } from 'bullmq';
import { connect, type Grant } from 'epochd';
import { fenceJobs } from 'epochd/bullmq';
import { Gateway } from 'epochd/gateway';
import { client, nodes, opened, subject } from '../../postgres/stage.js';
import { Proxy } from '../../support/proxy.js';
import { warningsWith } from '../../support/warnings.js';
import { sandbox } from '../bullmq.js';
import { GATEWAY_URL, mails } from '../stage.js';
import { oneTenantRetries, Tenants } from '../tenants.js';

test("one tenant's retry leaves the jobs of ten others alone", (t) => oneTenantRetries(t, 11));

for (const useWorkerThreads of [false, true]) {
  test(`so it does in a sandbox in a ${useWorkerThreads ? 'thread' : 'process'}`, async (t) => {
    const tenants = new Tenants(t);
    const outcomeFor = async (tenant: number, TENANT: string) => {
      const env = { ...nodes.env, TENANT };
      const worker = sandbox(useWorkerThreads, env);
      const program = resolve('test/jobs/programs/sandboxed-tenant.js');
      return (await tenants.submit(tenant, program, { attempts: tenant === 0 ? 2 : 1 }, worker)).outcome();
    };
    assert.deepEqual([await outcomeFor(0, 'retries'), await outcomeFor(1, 'other')], [2, 1]);
  });
}

/** Returns a processor that writes in one scope for all tenants. Its first `failures` attempts fail before that. */
async function sharedScope(t: TestContext, resource: string) {
  const db = await opened(t, 'pg');
  const { id, scope, insert, stored } = subject();
  const write = async (g: Grant) => {
    if (resource === 'PostgreSQL') {
      return g.transaction(db.root, { intent: g.taskIntent() }, async (tx, { replayed }) => {
        if (!replayed) await db.run(tx, insert('report'));
      });
    }
    if (resource === 'a record') {
      await g.putRecord('report', { intent: g.taskIntent() });
      return;
    }
    const headers = { 'Idempotency-Key': g.taskIntent() };
    await new Gateway(GATEWAY_URL).bind(g).fetch(`/${id}`, { method: 'POST', headers });
  };
  const processor = ({ failures = 0, writes = 1 } = {}) =>
    fenceJobs(({ attemptsStarted }: Job) =>
      client.withGrant(scope, async (g) => {
        if (attemptsStarted <= failures) throw new Error('failed');
        for (let count = 0; count < writes; count++) await write(g);
        return 'done';
      }),
    );
  const effects = async () =>
    (await stored()).length +
    mails.filter(({ path }) => path === `/${id}`).length +
    Number((await client.getRecord(scope)).revision > 0);
  return { tenants: new Tenants(t), processor, effects, warnings: () => warningsWith(`skipped a write in "${scope}"`) };
}

for (const resource of ['PostgreSQL', 'a record', 'a gateway']) {
  test(`in one scope, a job whose write is taken for a replay fails for good: ${resource}`, async (t) => {
    const { tenants, processor, effects } = await sharedScope(t, resource);
    assert.equal(await (await tenants.submit(0, processor())).outcome(), 'done');
    const second = await tenants.submit(1, processor(), { attempts: 5 });
    assert.match(String(await second.outcome()), /^attempt 1 .* no earlier delivery.* random jobId/);
    assert.equal(await effects(), 1);
  });
}

test("in one scope, so does a job that was refused for another tenant's retry", async (t) => {
  const { tenants, processor } = await sharedScope(t, 'PostgreSQL');
  assert.equal(await (await tenants.submit(0, processor({ failures: 1 }), { attempts: 2 })).outcome(), 'done');
  const second = await tenants.submit(1, processor(), { attempts: 5 });
  assert.match(String(await second.outcome()), /^attempt 2 .* no earlier delivery/);
});

test('in one scope, a replay that a failed delivery could explain causes a warning', async (t) => {
  const { tenants, processor, warnings } = await sharedScope(t, 'PostgreSQL');
  assert.equal(await (await tenants.submit(0, processor())).outcome(), 'done');
  assert.equal(await (await tenants.submit(1, processor({ failures: 1 }), { attempts: 2 })).outcome(), 'done');
  assert.equal(warnings(), 1);
});

test('in one scope, jobs with random ids each have their effect', async (t) => {
  const { tenants, processor, effects, warnings } = await sharedScope(t, 'PostgreSQL');
  for (const [tenant, failures] of [1, 0].entries()) {
    const job = await tenants.submit(tenant, processor({ failures }), { attempts: failures + 1, jobId: randomUUID() });
    assert.equal(await job.outcome(), 'done');
  }
  assert.deepEqual([await effects(), warnings()], [2, 0]);
});

for (const resource of ['a record', 'a gateway']) {
  test(`a delivery may repeat its own write: ${resource}`, async (t) => {
    const { tenants, processor, effects, warnings } = await sharedScope(t, resource);
    assert.equal(await (await tenants.submit(0, processor({ writes: 2 }))).outcome(), 'done');
    assert.deepEqual([await effects(), warnings()], [1, 0]);
  });
}

test('a record write that is replayed to its own resend completes the job', async (t) => {
  const proxy = await Proxy.start(t, nodes.endpoints[0]);
  proxy.rule = (path) => (path.startsWith('/v1/record?') && proxy.count(path) === 1 ? 'lose answer' : 'pass');
  const proxied = connect({ endpoints: [proxy.endpoint] });
  const write = (g: Grant) => g.putRecord('report', { intent: g.taskIntent() });
  const processor = fenceJobs(async () => (await proxied.withGrant(subject().scope, write)).replayed);
  assert.equal(await (await new Tenants(t).submit(0, processor)).outcome(), true);
  await proxied.close();
});

test('fenceJobs refuses an unknown option, and a uniqueIds that is no boolean', () => {
  assert.throws(() => fenceJobs(() => 1, { tenant: 'a' } as never), /no option "tenant"/);
  assert.throws(() => fenceJobs(() => 1, { uniqueIds: 'false' } as never), /true or false/);
});
