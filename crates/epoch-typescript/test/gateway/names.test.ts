// Tests that a request is replayed only under a name that a person gave it, or that of its step.

import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { beforeEach, test } from 'node:test';
import { AttemptReplaced, CallInDoubt, type Grant, IntentReused, UsageError } from 'epochd';
import { Gateway } from 'epochd/gateway';
import { until } from '../support/cluster.js';
import { client, folder, newJob, serve, startGateway } from './stage.js';

let seen: string[] = [];
let mayAnswer = false;
let job = '';

const api = await serve(async ({ method = '', url = '' }, _, response) => {
  seen.push(`${method} ${url}`);
  if (url === '/hang') await until(() => mayAnswer);
  response.writeHead({ '/order': 303, '/busy': 429 }[url] ?? 200, { location: '/orders/1' }).end();
});
writeFileSync(`${folder}/routes.toml`, "route = [{ path = '/price', repeatable = true }]");
const shop = new Gateway(await startGateway(api, `--config=${folder}/routes.toml`));

const post = (g: Grant, path: string, key?: string) =>
  shop.bind(g).fetch(path, { method: 'POST', headers: key ? { 'Idempotency-Key': key } : {} });
const asksForName = (kind: typeof UsageError | typeof IntentReused | typeof CallInDoubt) => (error: unknown) =>
  error instanceof kind && error.message.includes('"Name each write through a gateway"');

beforeEach(() => {
  [seen, mayAnswer, job] = [[], false, newJob()];
});

test('a reservation without a name is refused in the first attempt, even if the job catches that', async () => {
  const work = client.withGrant(job, { task: job, attempt: 1 }, (g) => post(g, '/reserve').catch(() => undefined));
  await assert.rejects(work, asksForName(UsageError));
  assert.deepEqual(seen, []);
});

test('a job that has cancelled reserves again, and gets a new price', async () => {
  for (const attempt of [1, 2]) {
    await client.withGrant(job, { task: job, attempt }, async (g) => {
      await post(g, '/reserve', `reserve ${job} ${attempt}`);
      await post(g, '/price');
      if (attempt === 1) await post(g, '/cancel', `cancel ${job} ${attempt}`);
    });
  }
  assert.deepEqual(seen, ['POST /reserve', 'POST /price', 'POST /cancel', 'POST /reserve', 'POST /price']);
});

test('an order that is answered with 303 is placed once', async () => {
  for (const attempt of [1, 2]) {
    const order = await client.withGrant(job, { task: job, attempt }, (g) => post(g, '/order', g.taskIntent('order')));
    assert.equal(order.status, 200);
  }
  assert.deepEqual(seen, ['POST /order', 'GET /orders/1', 'GET /orders/1']);
});

test('without a task, equal writes are forwarded, unless one got no answer', async () => {
  const work = client.withGrant(job, async (g) => {
    for (const path of ['/mail', '/mail']) await post(g, path);
    const upload = (signal?: AbortSignal) => {
      const body = new FormData();
      body.set('to', 'ada');
      return shop.bind(g).fetch('/hang', { method: 'POST', body, signal });
    };
    const abort = new AbortController();
    const failed = assert.rejects(upload(abort.signal), { name: 'AbortError' });
    await until(() => seen.includes('POST /hang'));
    abort.abort();
    await failed;
    mayAnswer = true;
    await post(g, '/another');
    await upload();
  });
  await assert.rejects(work, asksForName(CallInDoubt));
  assert.deepEqual(seen, ['POST /mail', 'POST /mail', 'POST /hang', 'POST /another']);
});

test('a request that got no connection is not in doubt', async () => {
  const outage = new AbortController();
  const detours = [await serve(() => Promise.resolve(), outage.signal)];
  outage.abort();
  const restarting = new Gateway(shop.url, { fetch: (to, init) => fetch(detours.pop() ?? to, init) });
  await client.withGrant(job, async (g) => {
    await assert.rejects(restarting.bind(g).fetch('/mail', { method: 'POST' }));
    await restarting.bind(g).fetch('/mail', { method: 'POST' });
  });
  assert.deepEqual(seen, ['POST /mail']);
});

test("a barrier names its task, so that a retry can pass the task's own call in doubt", async () => {
  let sent: string | null = null;
  const watched = new Gateway(shop.url, {
    fetch(to, init) {
      sent = new Headers(init?.headers).get('epoch-task');
      return fetch(to, init);
    },
  });
  const name = await client.withGrant(job, { task: job, attempt: 1, barriers: [watched] }, (g) => g.taskIntent());
  assert.equal(sent, name);
});

for (const second of ['/mail', '/another']) {
  test(`a step names one write, and refuses ${second} as its second`, async () => {
    const handle = await client.withGrant(job, (g) => g.detach());
    for (const order of [{ step: 1 }, { step: 1 }, { step: 2 }]) {
      await client.withResumed(handle, order, (g) => post(g, '/mail'));
    }
    const work = client.withResumed(handle, { step: 3 }, async (g) => {
      await post(g, '/mail');
      await post(g, '/named', g.taskIntent('more'));
      await post(g, second).catch(() => undefined);
    });
    await assert.rejects(work, asksForName(IntentReused));
    assert.deepEqual(seen, ['POST /mail', 'POST /mail', 'POST /mail', 'POST /named']);
    await client.release(handle);
  });
}

test('a write that has failed keeps the name of its step', async () => {
  const handle = await client.withGrant(job, (g) => g.detach());
  const work = client.withResumed(handle, { step: 1 }, async (g) => {
    for (const path of ['/busy', '/busy', '/mail']) await post(g, path);
  });
  await assert.rejects(work, asksForName(UsageError));
  assert.deepEqual(seen, ['POST /busy', 'POST /busy']);
  await client.release(handle);
});

test("a step's write is not sent under a name that is built from its epoch", async () => {
  const handle = await client.withGrant(job, (g) => g.detach());
  const work = client.withResumed(handle, { step: 1 }, (g) => post(g, '/mail', `${g.epoch}:1`).catch(() => undefined));
  await assert.rejects(work, { name: 'UsageError', message: /"Number the steps of a run"/ });
  assert.deepEqual(seen, []);
  await client.release(handle);
});

for (const [retried, follows] of [[2, true], [1, false]] as const) {
  test(`after the retry of step ${retried}, a refused request of step 1 ${follows ? 'follows' : 'stops'}`, async () => {
    const handle = await client.withGrant(job, (g) => g.detach());
    const run = (step: number, attempt: number) =>
      client.withResumed(handle, { step, attempt, besideFrom: 1, barriers: [shop] }, () => undefined);
    let tries = 0;
    const overtaken = new Gateway(shop.url, {
      async fetch(to, init) {
        if (++tries === 1) await run(retried, 2);
        return fetch(to, init);
      },
    });
    await run(2, 1);
    const work = client.withResumed(handle, { step: 1, attempt: 1 }, (g) =>
      overtaken.bind(g).fetch('/mail', { method: 'POST' }),
    );
    await (follows ? work : assert.rejects(work, AttemptReplaced));
    assert.deepEqual([tries, seen], follows ? [2, ['POST /mail']] : [1, []]);
    await client.release(handle);
  });
}
