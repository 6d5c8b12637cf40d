import assert from 'node:assert/strict';
import { AsyncResource } from 'node:async_hooks';
import { randomUUID } from 'node:crypto';
import { beforeEach, describe, test } from 'node:test';
import { CompleteAsyncError, type Context, type Info } from '@temporalio/activity';
import { AttemptReplaced, connect, currentAttempt, GrantLost, Superseded, withAttempt } from 'epochd';
import { type DeliveredJob, fenceJobs } from 'epochd/bullmq';
import { fenceActivities } from 'epochd/temporal';
import PQueue from 'p-queue9';
import { type Lease, RAISE_BARRIER } from '../../src/lease.js';
import { IS_LONG, run, until } from '../support/cluster.js';
import { Proxy } from '../support/proxy.js';
import { client, endpoints, lossOf, nodes, program, queued, stateOf } from './stage.js';

const REPLACED = { name: 'AttemptReplaced', reason: 'ATTEMPT_REPLACED', replacedBy: 3, retryable: false };
const OUTLIVED = { name: 'UsageError', message: /has outlived attempt 1/ };
let task = '';
let scope = '';
beforeEach(() => {
  scope = randomUUID();
  task = `a b+c&d=%2F#/é ${scope}`;
});

const first = <T>(work: () => T) => withAttempt({ task, attempt: 1 }, work);
const replace = () => client.withGrant(scope, { task: currentAttempt()?.task ?? task, attempt: 3 }, () => undefined);
const taskOfNewGrant = () => client.withGrant(randomUUID(), (g) => g.task);
/** A client whose look-ups of a task's highest attempt always fail. */
const cannotAsk = connect({
  endpoints,
  fetch: async (url, init) => (url.includes('/v1/task') ? new Response('', { status: 403 }) : fetch(url, init)),
});

/** The ways in which an attempt's function can end after the attempt was replaced. */
const ENDINGS = {
  'passes the error on': () => client.withGrant(scope, (g) => replace().then(() => lossOf(g))),
  'swallows the error': () => replace().then(() => taskOfNewGrant().catch(() => 'fine')),
  'throws another error': () => client.withGrant(scope, () => replace().then(() => assert.fail('its own'))),
  'is replaced after its block': () => taskOfNewGrant().then(replace),
};

describe('a grant with an attempt', () => {
  test('is replaced at once by a higher one, however it was taken', async () => {
    const ways = [
      () => client.withGrant(scope, { task, attempt: 1 }, (g) => replace().then(() => lossOf(g))),
      () => connect({ endpoints, task, attempt: 2 }).withGrant(scope, (g) => replace().then(() => g.putRecord(''))),
      async () => {
        await using g = await client.grant(scope, { task, attempt: 1 });
        await replace();
        await lossOf(g);
      },
    ];
    for (const way of ways) {
      task += '.';
      await assert.rejects(way, REPLACED);
    }
  });

  test('is refused after a higher one has finished, and coexists with an equal one', async () => {
    await client.withGrant(`${scope}/other`, { task, attempt: 3 }, (g) => replace().then(() => g.putRecord('')));
    const refused = client.grant(scope, { task, attempt: 2 });
    for (const kind of [REPLACED, AttemptReplaced, Superseded, GrantLost]) await assert.rejects(refused, kind);
  });

  test('is replaced during its wait', async () => {
    await using other = await client.grant(randomUUID());
    const refused = assert.rejects(client.grant(other.scope, { task, attempt: 1, wait: '1h' }), REPLACED);
    await queued(other.scope, 1);
    await Promise.all([replace(), refused]);
  });

  test('is replaced during its barriers', async () => {
    const slow = { [RAISE_BARRIER]: (lease: Lease) => replace().then(() => until(() => lease.loss())) };
    await assert.rejects(client.grant(scope, { task, attempt: 1, barriers: [slow] }), REPLACED);
  });

  test('is only lost if it is revoked', async () => {
    const revoked = first(() => client.withGrant(scope, (g) => nodes.epochctl('revoke', scope).then(() => lossOf(g))));
    await assert.rejects(revoked, { name: 'GrantLost' });
  });

  test('has the intents that the other libraries compute', async () => {
    await using g = await client.grant(scope, { task: 'abc', attempt: Number.MAX_SAFE_INTEGER });
    const intent = 'task:ba7816bf8f01cfea414140de5dae2223';
    assert.deepEqual([g.taskIntent(), g.taskIntent('mail')], [intent, `${intent}:mail`]);
    assert.throws(() => g.taskIntent('x'.repeat(219)), /name has 219 bytes/);
    await client.withGrant(randomUUID(), (plain) => assert.throws(() => plain.taskIntent(), /has no task/));
  });

  test('names what is wrong with its options', async () => {
    const cases: [object, RegExp][] = [
      [{ task }, /attempt is missing/],
      [{ attempt: 1 }, /task is missing/],
      [{ task, attempt: 0 }, /from 1 to/],
      [{ task, attempt: 2 ** 53 }, /from 1 to/],
      [{ task: 'a\n', attempt: 1 }, /control character/],
      [{ task: 'é'.repeat(513), attempt: 1 }, /1026 bytes/],
    ];
    for (const [options, message] of cases) await assert.rejects(client.grant(scope, options), message);
  });
});

describe('withAttempt', () => {
  for (const [name, work] of Object.entries<() => unknown>(ENDINGS)) {
    test(`throws AttemptReplaced if the job ${name}`, () => assert.rejects(first(work), REPLACED));
  }

  test('applies to nested grants, unless they opt out', async () => {
    const inner = () => Promise.all([taskOfNewGrant(), withAttempt(undefined, taskOfNewGrant)]);
    assert.deepEqual(await first(() => client.withGrant(scope, inner)), [task, undefined]);
  });

  test('asks the cluster once, and only after a grant, even if the job closes its client', async (t) => {
    const proxy = await Proxy.start(t, endpoints[0]);
    const watched = connect({ endpoints: proxy.endpoint });
    await first(() => watched.getRecord(scope));
    assert.equal(proxy.count(encodeURIComponent(task)), 0);
    await first(() => watched.withGrant(scope, () => undefined).then(() => watched.close()));
    assert.equal(proxy.count(encodeURIComponent(task)), 1);
  });

  test('gives no result if it cannot ask', async () => {
    await assert.rejects(first(() => cannotAsk.withGrant(scope, () => 'done')), /403/);
  });

  test('refuses grants to work that outlives its block or its attempt, unless it opts out', async () => {
    const { later, unrelated } = await first(async () => {
      const next = await client.withGrant(scope, () => ({
        atOnce: assert.rejects(taskOfNewGrant, OUTLIVED),
        later: AsyncResource.bind(taskOfNewGrant),
      }));
      await Promise.all([next.atOnce, assert.rejects(next.later, OUTLIVED)]);
      return {
        later: AsyncResource.bind(taskOfNewGrant),
        unrelated: AsyncResource.bind(() => withAttempt(undefined, taskOfNewGrant)),
      };
    });
    await assert.rejects(later, OUTLIVED);
    assert.equal(await unrelated(), undefined);
  });

  test('refuses grants to the work that a failed attempt leaves running', async () => {
    let late = taskOfNewGrant;
    let waiting = Promise.resolve();
    const timedOut = first(() => {
      late = AsyncResource.bind(late);
      waiting = assert.rejects(client.grant(scope), /has failed/);
      assert.fail('timed out');
    });
    await Promise.all([assert.rejects(timedOut, /timed out/), waiting]);
    assert.equal((await stateOf(scope)).held, false);
    await replace();
    await assert.rejects(late, REPLACED);
  });

  for (const [ending, refusal] of Object.entries({ returned: OUTLIVED, failed: /has failed/ })) {
    test(`refuses leftover work that names the attempt which has ${ending}`, async () => {
      const take = (options?: object) => client.withGrant(scope, { ...options }, (g) => g.task);
      let [inContext, passed, waiting] = [take, currentAttempt(), Promise.resolve()];
      const job = first(() => {
        [inContext, passed] = [AsyncResource.bind(take), currentAttempt()];
        waiting = assert.rejects(take({ task, attempt: 1 }), refusal);
        if (ending === 'failed') throw new Error('timed out');
      });
      await Promise.all([job.catch(() => undefined), waiting]);
      await assert.rejects(inContext({ task, attempt: 1 }), refusal);
      // A shared queue would run the work in another async context, as this call does.
      await assert.rejects(take(passed), refusal);
      assert.equal(await inContext({ ...passed, task: scope }), scope);
    });
  }

  test("outranks the client's attempt, also for leftover work", async () => {
    await using own = connect({ endpoints, task: scope, attempt: 1 });
    const taskOfGrant = () => own.withGrant(scope, (g) => g.task);
    assert.deepEqual([await first(taskOfGrant), await taskOfGrant()], [task, scope]);
    await assert.rejects(await first(() => AsyncResource.bind(taskOfGrant)), OUTLIVED);
  });

  test('refuses them too if a replaced attempt has returned', async () => {
    let late = taskOfNewGrant;
    const replaced = first(() => {
      late = AsyncResource.bind(late);
      return taskOfNewGrant().then(replace);
    });
    await assert.rejects(replaced, REPLACED);
    await assert.rejects(late, REPLACED);
  });

  test('passes through a shared queue in the options, and is refused without them', async () => {
    const queue = new PQueue({ concurrency: 1 });
    const both = (job: () => unknown) =>
      Promise.all(['a', 'b'].map((name) => withAttempt({ task: name, attempt: 1 }, job)));
    const work = (g: { task: unknown }) => g.task;
    const tasks = await both(() => {
      const attempt = currentAttempt();
      return queue.add(() => client.withGrant(scope, { ...attempt }, work));
    });
    assert.deepEqual(tasks, ['a', 'b']);
    await assert.rejects(both(() => queue.add(taskOfNewGrant)), OUTLIVED);
  });
});

describe('fenceActivities', () => {
  /** No Temporal answers here, so only an attempt's age tells whether Temporal may have timed it out. */
  function overdue(): Partial<Info> {
    const startMs = Date.now() - 2000;
    return { heartbeatTimeoutMs: 1000, scheduledTimestampMs: startMs, currentAttemptScheduledTimestampMs: startMs };
  }

  function execute(activity: () => unknown, changes: Partial<Info> = {}) {
    const nowMs = Date.now();
    const times = { scheduledTimestampMs: nowMs, currentAttemptScheduledTimestampMs: nowMs };
    const ids = { namespace: 'default', activityRunId: 'r', activityId: scope, attempt: 1 };
    const info = { ...ids, ...times, startToCloseTimeoutMs: 3_600_000, ...changes };
    const context = { info, log: { warn: () => undefined }, cancellationSignal: new AbortController().signal };
    const { inbound } = fenceActivities(context as unknown as Context);
    return inbound.execute({}, async () => await activity());
  }

  for (const [name, work] of Object.entries(ENDINGS)) {
    test(`fails if the activity ${name}`, () => assert.rejects(execute(work), REPLACED));
    test(`reports nothing if an overdue activity ${name}`, () =>
      assert.rejects(execute(work, overdue()), CompleteAsyncError));
  }

  test("has Python's task and number, and none for a local activity", async () => {
    const times = { scheduledTimestampMs: 1_700_000_000_000, currentAttemptScheduledTimestampMs: 1_700_000_031_250 };
    const expected = { task: 'temporal/default/r/1/1700000000000', attempt: 31_250_002 };
    const found = await execute(currentAttempt, { ...times, activityId: '1', attempt: 2 });
    assert.deepEqual(structuredClone(found), expected);
    assert.equal(await execute(currentAttempt, { isLocal: true }), undefined);
  });

  test('does not run an attempt that is dated to 1970', async () => {
    const undated = execute(() => assert.fail(), { currentAttemptScheduledTimestampMs: 1000, attempt: 2 });
    await assert.rejects(undated, { message: /1970/, retryable: true });
  });

  test('if it cannot ask, reports only before the first time-out', async () => {
    const activity = () => cannotAsk.withGrant(scope, () => 'done');
    assert.equal(await execute(activity), 'done');
    await assert.rejects(execute(activity, overdue()), CompleteAsyncError);
  });

  test('keeps the attempt for work that completes the activity later', async () => {
    let background = taskOfNewGrant;
    const activity = async () => {
      const held = await client.grant(scope);
      background = AsyncResource.bind(() => held.putRecord('').then(() => held.release()).then(taskOfNewGrant));
      throw new CompleteAsyncError();
    };
    await assert.rejects(execute(activity), CompleteAsyncError);
    assert.match(String(await background()), /^temporal/);
  });
});

test('fenceJobs refuses a BullMQ without attemptsStarted, and the path of a sandboxed processor', async () => {
  const job = { id: '1', queueQualifiedName: 'bull:a', timestamp: 1 } as DeliveredJob;
  await assert.rejects(fenceJobs(() => assert.fail())(job), /no attemptsStarted.*upgrade BullMQ/);
  assert.throws(() => fenceJobs('processor.js' as never), /export default/);
});

for (const way of IS_LONG ? ['timer plain', 'timer attempt', 'call plain', 'call attempt'] : ['call attempt']) {
  test(`a job that starts the next one is not kept: ${way}`, async () => {
    const args = ['--expose-gc', program('chain'), ...way.split(' '), '40'];
    const { stdout } = await run(process.execPath, args, { env: nodes.env });
    // Open connections and timers retain the async contexts of a few jobs, so some ended grants remain.
    assert.ok((JSON.parse(stdout) as { left: number }).left < 20, stdout);
  });
}
