// Tests `withWorkflowGrant`: what replaces a run, what releases its scope, and what its steps share.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { Client as McpClient } from '@modelcontextprotocol/sdk/client/index.js';
import { StreamableHTTPClientTransport } from '@modelcontextprotocol/sdk/client/streamableHttp.js';
import { activityInfo, ApplicationFailure, CompleteAsyncError, type Context } from '@temporalio/activity';
import type { WorkflowHandle } from '@temporalio/client';
import type { Payload, PayloadCodec } from '@temporalio/common';
import { bundleWorkflowCode, NativeConnection, Worker } from '@temporalio/worker';
import { connect, currentGrant, type Grant, GrantLost } from 'epochd';
import { fenceTools } from 'epochd/gateway';
import { type ActivityFence, epochdPlugin, fenceActivities } from 'epochd/temporal';
import { serve as serveHttp, startGatewayWith } from '../../gateway/servers.js';
import { client, nodes, pin, subject } from '../../postgres/stage.js';
import { newLedger, until } from '../../support/cluster.js';
import { start as startProcess } from '../stage.js';
import { address, namespace, service } from '../temporal.js';
import { failureOf, Hang, logged, logger, outcomeOf, pool, reset, scheduledBy, stateOf, story } from '../workflows.js';
import { renewalOf } from '../workflows.js';
import { activityPollers, addTask, resetTo, running, type Running, workflowBundle, workflowsPath } from '../workflows.js';

const epoch = () => Promise.resolve(currentGrant().epoch);
const isHeld = async (scope: string) => (await stateOf(scope)).held;
const isPending = async (run: WorkflowHandle) => Boolean((await run.describe()).raw.pendingActivities?.length);
const waiting = (scope: string, count: number) => until(async () => (await stateOf(scope)).waiting === count);

test('a replaced run', async (all) => {
  for (const way of ['a reset to the start', 'a reset into the block', 'a retry of the workflow']) {
    await all.test(`after ${way}, the new run writes and the zombie does not`, async (t) => {
      const hang = new Hang<Grant>(t);
      const { scope, serve, run, write, stored, refusals } = story(t);
      let [reads, writes] = [0, 0];
      await serve({
        read: () => Promise.resolve(reads++),
        write: () => (writes++ === 0 ? hang.wait(currentGrant()) : write('new').then(epoch)),
      });
      const retried = { retry: { initialInterval: '10ms' }, workflowRunTimeout: '3s' } as const;
      const first = await run(['read', 'write'], {}, way.includes('retry') ? retried : {});
      const zombie = await hang.reached();
      const next = way.includes('retry') ? first : await reset(first, way.includes('start') ? 0 : 2);
      assert.ok(Number(await next.result()) > zombie.epoch);
      await assert.rejects(write('zombie', zombie), GrantLost);
      assert.deepEqual([await stored(), await refusals(), await isHeld(scope)], [['new'], ['EPOCH_SUPERSEDED'], false]);
      assert.equal(reads, way.includes('into') ? 1 : 2);
      await Worker.runReplayHistory({ workflowBundle }, await next.fetchHistory());
    });
  }

  await all.test('after a reset, parallel and local steps start again, and raise the barrier', async (t) => {
    const { serve, run, fence } = story(t);
    await serve({ epoch });
    const first = await run(['epoch', ['epoch', 'epoch', 'local epoch'], 'await signal']);
    await until(async () => (await scheduledBy(first)).filter((name) => name === 'epoch').length === 3);
    const [before] = await fence();
    const next = await reset(first, 2);
    await next.signal('go');
    const epochs = (await next.result()) as number[];
    assert.equal(epochs.length, 3);
    assert.ok(Number((await fence())[0]) >= Math.max(...epochs));
    assert.ok(Math.min(...epochs) > Number(before));
  });

  await all.test("a reset that copies a pending step ends the old run's later ones", async (t) => {
    const [first, second] = [new Hang(t), new Hang<Grant>(t)];
    const { serve, run, write, refusals } = story(t);
    const again = new Hang(t);
    let calls = 0;
    await serve({ first: () => (calls++ === 0 ? first : again).wait(), second: () => second.wait(currentGrant()) });
    const old = await run(['first', 'second']);
    await first.reached();
    const duringFirst = await addTask(old);
    first.end();
    const zombie = await second.reached();
    await resetTo(old, duringFirst);
    await again.reached();
    await assert.rejects(write('zombie', zombie), GrantLost);
    assert.deepEqual(await refusals(), ['EPOCH_SUPERSEDED']);
  });

  await all.test('a late resume after a reset does not bring a revoked grant back', async (t) => {
    const [hang, late] = [new Hang<Grant>(t), new Hang(t)];
    const { id, scope, serve, run, write, stored } = story(t);
    let isNextLate = false;
    const barriers = async () => {
      if (isNextLate) {
        isNextLate = false;
        await late.wait();
      }
      return [pool];
    };
    const activities = { epoch, stuck: () => hang.wait(currentGrant()), other: () => write('other').then(epoch) };
    await serve(activities, { plugins: [epochdPlugin({ client, barriers })] });
    const first = await run(['epoch', 'stuck']);
    const zombie = await hang.reached();
    isNextLate = true;
    const next = await reset(first, 2);
    await late.reached();
    await nodes.epochctl('revoke', scope);
    await (await run(['other'], {}, { workflowId: `${id}/other` })).result();
    late.end();
    assert.match(await failureOf(next), /^GrantLost: .*stale/);
    await assert.rejects(write('zombie', zombie), GrantLost);
    assert.deepEqual([await stored(), await isHeld(scope)], [['other'], false]);
  });

  await all.test('a reset into a block whose grant is gone fails, because its read is stale', async (t) => {
    const { scope, serve, run, write, stored } = story(t);
    await serve({ epoch, write: () => write('once').then(epoch) });
    const first = await run(['epoch', 'write']);
    await first.result();
    assert.match(await failureOf(await reset(first, 2)), /^GrantLost: .*stale/);
    assert.deepEqual([await stored(), await isHeld(scope)], [['once'], false]);
  });

  await all.test('a stuck local activity stops renewing at its time-out', async (t) => {
    const hang = new Hang<Grant>(t);
    const { scope, serve, run, write } = story(t);
    await serve({ stuck: () => hang.wait(currentGrant()) });
    const activity = { startToCloseTimeout: '3s', retry: { maximumAttempts: 1 } } as const;
    const first = await run(['local stuck'], { grant: { ttl: '3s' }, activity });
    const zombie = await hang.reached();
    await first.terminate();
    await client.withGrant(scope, { wait: '30s' }, () => undefined);
    assert.equal(await outcomeOf(write('zombie', zombie)), 'GrantLost');
  });

  await all.test('a step whose grant has expired does not run, and is not retried', async (t) => {
    const { scope, serve, run } = story(t);
    const activities = { never: () => assert.fail('the step has run') };
    const first = await serve(activities, { maxCachedWorkflows: 0 });
    const paused = await run(['await signal', 'never'], { grant: { ttl: '3s' } });
    await until(async () => (await scheduledBy(paused)).includes('epochd.renew'));
    await first.stop();
    await until(async () => !(await isHeld(scope)));
    await serve(activities);
    await until(async () => !(await isPending(paused)));
    await paused.signal('go');
    assert.match(await failureOf(paused), /^GrantLost: /);
  });
});

test('the scope is released', async (all) => {
  await all.test('after a failure', async (t) => {
    const { scope, serve, run } = story(t);
    await serve({});
    assert.match(await failureOf(await run(['fail'])), /the plan has failed/);
    assert.equal(await isHeld(scope), false);
  });

  await all.test("after a signal handler's failure", async (t) => {
    const { scope, serve, run } = story(t);
    await serve({});
    const failing = await run(['await signal']);
    await failing.signal('fail');
    assert.match(await failureOf(failing), /the handler has failed/);
    assert.equal(await isHeld(scope), false);
  });

  await all.test("before a signal handler's continueAsNew", async (t) => {
    const { scope, serve, run } = story(t);
    await serve({});
    const first = await run(['await signal']);
    await first.signal('renew');
    await first.result();
    assert.equal(await isHeld(scope), false);
  });

  await all.test('before continueAsNew', async (t) => {
    const { scope, serve, run } = story(t);
    await serve({});
    const first = await run(['continue as new']);
    await until(async () => (await first.describe()).runId !== first.firstExecutionRunId);
    assert.equal(await isHeld(scope), false);
    await first.terminate().catch(() => undefined);
  });

  await all.test('after a cancellation, and the running step loses it', async (t) => {
    const hang = new Hang<Grant>(t);
    const { scope, serve, run } = story(t);
    await serve({ stuck: () => hang.wait(currentGrant()) });
    const cancelled = await run(['stuck'], { activity: { cancellationType: 'TRY_CANCEL' } });
    const g = await hang.reached();
    await cancelled.cancel();
    assert.match(await failureOf(cancelled), /^CancelledFailure/);
    assert.equal(await isHeld(scope), false);
    await until(() => g.lost);
  });

  await all.test('after a bug that the workflow catches', async (t) => {
    const { scope, serve, start } = story(t);
    await serve({});
    assert.match(String(await (await start('blockThatIsCaught', [{ scope, steps: ['bug'] }])).result()), /a bug/);
    assert.equal(await isHeld(scope), false);
  });

  await all.test("when another block's failure ends the workflow", async (t) => {
    const hang = new Hang(t);
    const { scope, serve, start } = story(t);
    const other = subject().scope;
    await serve({ stuck: () => hang.wait() });
    const plans = [
      { scope, steps: ['stuck'] },
      { scope: other, steps: ['await signal', 'fail'] },
    ];
    const both = await start('blocksSideBySide', plans);
    await hang.reached();
    await both.signal('go');
    await failureOf(both);
    assert.deepEqual([await isHeld(scope), await isHeld(other)], [false, false]);
  });

  await all.test('if the run ends in the workflow task in which the block began', async (t) => {
    const { scope, serve, start } = story(t);
    const afterAcquire = ({ info }: Context): ActivityFence => ({
      inbound: {
        async execute(input, next) {
          if (info.activityType === 'epochd.release') await until(() => isHeld(scope));
          return next(input);
        },
      },
    });
    await serve({}, { interceptors: { activity: [afterAcquire] } });
    const plans = [{ scope, steps: ['await signal'] }, { scope: '' }];
    assert.match(await failureOf(await start('blocksSideBySide', plans)), /^UsageError/);
    assert.equal(await isHeld(scope), false);
  });

  await all.test('by a retry, if the worker that had the release is lost', async (t) => {
    const { scope, serve, run } = story(t);
    const lose = ({ info }: Context): ActivityFence => {
      const isLost = info.activityType === 'epochd.release' && info.attempt === 1;
      const silence = () => Promise.reject(new CompleteAsyncError());
      return { inbound: { execute: (input, next) => (isLost ? silence() : next(input)) } };
    };
    await serve({}, { interceptors: { activity: [lose] } });
    const workflow = await run([], { grant: { ttl: '24h' } });
    await until(async () => (await workflow.describe()).status.name === 'COMPLETED');
    assert.equal(await isHeld(scope), false);
  });

  await all.test('but not after a bug, so that the mended code can go on', async (t) => {
    const { scope, serve, run } = story(t);
    await serve({});
    const broken = await run(['bug']);
    await until(async () => (await broken.fetchHistory()).events?.some((it) => it.workflowTaskFailedEventAttributes));
    assert.deepEqual([await scheduledBy(broken), await isHeld(scope)], [['epochd.acquire'], true]);
    await broken.terminate();
  });
});

test('a waiting run', async (all) => {
  for (const way of ['cancel', 'terminate'] as const) {
    await all.test(`leaves the queue after a ${way}`, async (t) => {
      const { scope, serve, run } = story(t);
      await serve({});
      await using holder = await client.grant(scope);
      const waiter = await run([]);
      await waiting(scope, 1);
      await waiter[way]();
      await failureOf(waiter);
      // A cancelled run has left the queue before it ends. A terminated one leaves at its next heartbeat.
      if (way === 'cancel') assert.equal((await stateOf(scope)).waiting, 0);
      await waiting(scope, 0);
    });
  }

  await all.test('that was terminated gives the scope back if it gets it', async (t) => {
    const { scope, serve, run } = story(t);
    await serve({});
    const holder = await client.grant(scope);
    const waiter = await run([]);
    await waiting(scope, 1);
    await waiter.terminate();
    await holder.release();
    await client.withGrant(scope, { wait: '1m' }, () => undefined);
  });

  await all.test('fails with ScopeHeld when its wait runs out', async (t) => {
    const { scope, serve, run } = story(t);
    await serve({});
    await using holder = await client.grant(scope);
    assert.match(await failureOf(await run([], { grant: { wait: '200ms' } })), /^ScopeHeld: /);
  });

  await all.test('occupies no activity slot', async (t) => {
    const { id, scope, serve, run } = story(t);
    await serve({ epoch }, { maxConcurrentActivityTaskExecutions: 2 });
    const holder = await client.grant(scope);
    const runs = await Promise.all([1, 2, 3, 4, 5, 6].map((at) => run(['epoch'], {}, { workflowId: `${id}/${at}` })));
    await waiting(scope, runs.length);
    await holder.release();
    assert.equal(new Set(await Promise.all(runs.map((each) => each.result()))).size, runs.length);
  });

  await all.test('moves to another worker when its worker stops', async (t) => {
    const { scope, serve, run } = story(t);
    const first = await serve({ epoch });
    const holder = await client.grant(scope);
    const waiter = await run(['epoch']);
    await waiting(scope, 1);
    await first.stop();
    const [acquire] = (await waiter.describe()).raw.pendingActivities ?? [];
    assert.match(acquire?.lastFailure?.message ?? '', /worker has stopped/);
    await serve({ epoch });
    await holder.release();
    assert.ok(Number(await waiter.result()) > holder.epoch);
  });
});

test("a step's stuck attempt", async (all) => {
  await all.test('is refused if it was given up, while the step beside it goes on', async (t) => {
    const [stuck, beside] = [new Hang<Running>(t), new Hang<Running>(t)];
    const { serve, run, write, stored, refusals, fence } = story(t);
    await serve({ stuck: () => stuck.wait(running()), beside: () => beside.wait(running()) });
    const workflow = await run([['try stuck', 'beside']]);
    const [late, other] = [await stuck.reached(), await beside.reached()];
    const shared = late.g.epoch;
    await late.giveUp();
    await until(async () => (await fence())[0] !== shared);
    await assert.rejects(write('late', late.g), GrantLost);
    await write('beside', other.g);
    beside.end();
    await workflow.result();
    assert.deepEqual([await stored(), await refusals()].map((each) => each[0]), ['beside', 'EPOCH_SUPERSEDED']);
    assert.deepEqual((await scheduledBy(workflow)).slice(2, -1), ['stuck', 'beside', 'epochd.fence']);
    await Worker.runReplayHistory({ workflowBundle }, await workflow.fetchHistory());
  });

  await all.test('is refused after the next step, if it was given up', async (t) => {
    const stuck = new Hang<Running>(t);
    const { serve, run, write, stored } = story(t);
    await serve({ stuck: () => stuck.wait(running()), undo: () => write('undone').then(epoch) });
    await run(['try stuck', 'undo', 'await signal']);
    const late = await stuck.reached();
    await late.giveUp();
    await until(async () => (await stored()).length > 0);
    assert.equal(await outcomeOf(write('late', late.g)), 'AttemptReplaced');
    assert.deepEqual(await stored(), ['undone']);
  });

  await all.test("is fenced by a local activity's retry, which has no task intent", async (t) => {
    const hang = new Hang<Grant>(t);
    const { serve, run, write, stored, fence } = story(t);
    await serve({ stuck: () => hang.wait(currentGrant()) });
    const workflow = await run(['local stuck'], { activity: { startToCloseTimeout: '3s' } });
    const [late, retry] = [await hang.reached(), await hang.reached()];
    assert.ok(Number((await fence())[0]) > late.epoch);
    await assert.rejects(write('late', late), GrantLost);
    assert.throws(() => retry.taskIntent(), { name: 'UsageError', message: /business key/ });
    await workflow.terminate();
    assert.deepEqual(await stored(), []);
  });

  await all.test('gives up a local activity that has succeeded beside another step', async (t) => {
    const hang = new Hang<Grant>(t);
    const { serve, run } = story(t);
    await serve({ long: () => hang.wait(currentGrant()), quick: () => Promise.resolve() });
    const workflow = await run([['long', 'local quick']]);
    await hang.reached();
    await until(async () => (await scheduledBy(workflow)).includes('epochd.fence'));
    await workflow.terminate();
  });

  await all.test('does not fail the attempt that follows an activity reset', async (t) => {
    const [stuck, retry] = [new Hang<Running>(t), new Hang<number>(t)];
    const { id, serve, run } = story(t);
    let calls = 0;
    await serve({
      async step() {
        if (calls++ > 0) return retry.wait(activityInfo().attempt);
        await stuck.wait(running());
        throw ApplicationFailure.nonRetryable('late');
      },
    });
    // Only a reset during the back-off gives the next attempt the number 1.
    const workflow = await run(['step'], { activity: { retry: { initialInterval: '1h' } } });
    await (await stuck.reached()).retry();
    await service.resetActivity({ namespace, execution: { workflowId: id }, id: '3' });
    assert.equal(await retry.reached(), 1);
    stuck.end();
    await until(() => logged.some((line) => line.includes('not reported') && line.includes(id)));
    retry.end();
    await workflow.result();
  });

  await all.test('has no second effect if it has committed under its intent', async (t) => {
    const hang = new Hang(t);
    const { serve, run, insert, stored } = story(t);
    await serve({
      async step() {
        const g = currentGrant();
        await g.transaction(pool, { intent: g.taskIntent() }, async (tx, { replayed }) => {
          if (!replayed) await tx.query(insert('once'));
        });
        if (activityInfo().attempt === 1) await hang.wait();
      },
    });
    await (await run(['step'], { activity: { startToCloseTimeout: '2s' } })).result();
    assert.deepEqual(await stored(), ['once']);
  });
});

test('equal tool calls in two steps are two actions, and in a retry one', async (t) => {
  let sent = 0;
  const upstream = await serveHttp((_, body, response) => {
    const { id, method } = JSON.parse(body || '{}') as { id?: number; method?: string };
    if (method === 'tools/call') sent++;
    const server = { protocolVersion: '2025-11-25', capabilities: {}, serverInfo: { name: 'mail', version: '1' } };
    const result = { initialize: server, 'tools/list': { tools: [] } }[method ?? ''] ?? { content: [] };
    if (id === undefined) response.writeHead(body ? 202 : 405).end();
    else response.setHeader('content-type', 'application/json').end(JSON.stringify({ jsonrpc: '2.0', id, result }));
    return Promise.resolve();
  });
  const ledger = newLedger(`${nodes.folder}/tools.db`);
  const flags = [`--upstream=${upstream}/mcp`, '--mcp', `--ledger=${ledger}`, '--scope-prefix=reports/'];
  const url = await startGatewayWith({ ...nodes.env, EPOCH_PIN: pin }, flags);
  const mail = new McpClient({ name: 'agent', version: '1' });
  await mail.connect(new StreamableHTTPClientTransport(new URL(`${url}/mcp`)));
  t.after(() => mail.close());
  const { serve, run } = story(t);
  const call = { name: 'send', arguments: { to: 'ada' } };
  let kept = mail;
  const sending = (viewOf: () => McpClient) => async () => {
    await viewOf().callTool(call);
    if (activityInfo().attempt === 1) throw new Error('the step fails after its call');
  };
  const activities = {
    send: sending(() => fenceTools(mail, { grant: currentGrant() })),
    sendUnbound: sending(() => (kept = fenceTools(mail))),
    useKept: () => kept.callTool(call).then(() => 'sent', String),
  };
  await serve(activities, { plugins: [epochdPlugin({ client, barriers: () => [mail] })] });
  assert.match(String(await (await run(['send', 'sendUnbound', 'useKept'])).result()), /Bind each client/);
  assert.equal(sent, 2);
});

test('two blocks of one scope take turns, and nested blocks of two scopes give a step both', async (t) => {
  const { scope, serve, start, run } = story(t);
  const inner = () => Promise.resolve([currentGrant().scope, currentGrant(scope).scope]);
  await serve({ epoch, inner }, { interceptors: { activity: [fenceActivities] } });
  const plan = { scope, steps: ['epoch', 'epoch'] };
  const epochs = (await (await start('blocksSideBySide', [plan, plan, plan])).result()) as number[];
  assert.equal(new Set(epochs).size, 3);
  assert.deepEqual(await (await run(['nest another'])).result(), [`${scope}/inner`, scope]);
});

test("renewals use the worker's codec and its new connection, but not its connection's plugins", async (t) => {
  const { serve, run, id } = story(t);
  const queues: string[] = [];
  const configureWorker = <Options extends { taskQueue: string }>(options: Options) => {
    queues.push(options.taskQueue);
    return options;
  };
  const plugins = [{ name: 'spy', configureWorker }];
  const [old, next] = await Promise.all([1, 2].map(() => NativeConnection.connect({ address, plugins })));
  assert.ok(old && next);
  // The codec moves the encoding's name to a key that no converter reads.
  const hidden = ({ metadata, data }: Payload) => ({ metadata: { hidden: metadata?.encoding }, data }) as Payload;
  const shown = (it: Payload) => (it.metadata?.hidden ? { ...it, metadata: { encoding: it.metadata.hidden } } : it);
  const codec: PayloadCodec = {
    encode: (payloads) => Promise.resolve(payloads.map(hidden)),
    decode: (payloads) => Promise.resolve(payloads.map(shown)),
  };
  const { worker, stop } = await serve({ epoch }, { connection: old, dataConverter: { payloadCodecs: [codec] } });
  const waiting = await run(['await signal', 'epoch'], { grant: { ttl: '8s' } });
  await renewalOf(waiting);
  worker.connection = next;
  await old.close();
  await until(async () => Number((await renewalOf(waiting)).attempt) > 3);
  await waiting.terminate();
  await stop();
  await next.close();
  assert.deepEqual(queues, [id]);
});

test('two versions of a worker can share a connection and a task queue', async (t) => {
  const { serve, run } = story(t);
  for (const buildId of ['1', '2']) {
    const version = { deploymentName: 'reports', buildId };
    await serve({ epoch }, { workerDeploymentOptions: { version, useWorkerVersioning: false } });
  }
  const waiting = await run(['await signal']);
  await renewalOf(waiting);
  await waiting.terminate();
});

test('code that outlives its block can take the scope again', async (t) => {
  const { scope, serve, start } = story(t);
  await serve({ epoch });
  assert.ok(await (await start('blockInCodeThatOutlivesOne', [{ scope, steps: ['epoch'] }])).result());
});

test('a mistake fails the workflow at once, and says what to do', async (t) => {
  const { scope, serve, run, start } = story(t);
  const worker = await serve({});
  assert.match(await failureOf(await run(['nest'])), /^UsageError: .*remove the inner one/);
  assert.equal(await isHeld(scope), false);
  assert.match(await failureOf(await run([], { grant: { ttl: 30 } })), /^UsageError: ttl: 30 ms/);
  assert.match(await failureOf(await run([], { grant: { metadata: 'x'.repeat(2000) } })), /^UsageError: .*metadata/);
  const plain = [{ scope, steps: ['plain grant'] }];
  assert.match(await failureOf(await start('outside', plain)), /^UsageError: client.withGrant.* use withWorkflowGrant/);
  await worker.stop();

  await serve({}, { plugins: [], workflowBundle: await bundleWorkflowCode({ workflowsPath, logger }) });
  assert.match(await failureOf(await run([])), /^UsageError: .*add `plugins: \[epochdPlugin\(\)\]`/);
  // Without the plugin, the error fails only the workflow task, as any bug does.
  const stuck = await start('outside', plain);
  const { events } = await until(async () => {
    const history = await stuck.fetchHistory();
    return history.events?.some((it) => it.workflowTaskFailedEventAttributes) ? history : undefined;
  });
  assert.match(JSON.stringify(events), /use withWorkflowGrant/);
  await stuck.terminate();
});

test('a worker without activities polls for none, and taskQueue names the one that acquires', async (t) => {
  const [deciding, working] = [story(t), story(t)];
  await deciding.serve({}, { plugins: [epochdPlugin({ client })] });
  await working.serve({ epoch }, { workflowBundle: undefined });
  const elsewhere = { taskQueue: working.id };
  await (await deciding.run(['epoch'], { grant: elsewhere, activity: elsewhere })).result();
  assert.deepEqual(await activityPollers(deciding.id), []);
});

test('a worker that names no barriers fails a block at its start, and an activity of a block', async (t) => {
  const [unnamed, named] = [story(t), story(t)];
  const plain = connect({ endpoints: nodes.endpoints });
  await unnamed.serve({ never: () => assert.fail('the step has run') }, { plugins: [epochdPlugin({ client: plain })] });
  t.after(() => plain.close());
  await named.serve({});
  const upgrade = /^UsageError: each step.*"Name the barriers"/;
  assert.match(await failureOf(await unnamed.run([])), upgrade);
  assert.match(await failureOf(await named.run(['never'], { activity: { taskQueue: unnamed.id } })), upgrade);
  assert.deepEqual([await isHeld(unnamed.scope), await isHeld(named.scope)], [false, false]);
});

test('a recorded history replays with the plugin, and the log shows no handle', async (t) => {
  const { serve, run } = story(t);
  await serve({ epoch });
  const recorded = await run(['epoch', ['epoch', 'local epoch']]);
  await recorded.result();
  await Worker.runReplayHistory({ workflowsPath, plugins: [epochdPlugin()] }, await recorded.fetchHistory());
  assert.deepEqual(logged.filter((line) => line.includes('epochd-grant:')), []);
});

test("the manual's workflows append to one report, and lose no line", async (t) => {
  await startProcess(process.execPath, ['examples/temporal_workflow_worker.js'], { TEMPORAL_ADDRESS: address });
  const { id, scope, start, write, stored } = story(t);
  await client.withGrant(scope, (g) => write('', g));
  const append = (line: string) => start('appendToReport', [id, line], { workflowId: id + line, taskQueue: 'reports' });
  const runs = await Promise.all(['a', 'b', 'c'].map(append));
  await Promise.all(runs.map((each) => each.result()));
  assert.deepEqual(String(await stored()).split('').sort(), ['a', 'b', 'c']);
});
