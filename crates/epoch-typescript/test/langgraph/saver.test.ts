import assert from 'node:assert/strict';
import { AsyncResource } from 'node:async_hooks';
import { randomUUID } from 'node:crypto';
import { readFile } from 'node:fs/promises';
import { test } from 'node:test';
import { Annotation, Command, interrupt, START, StateGraph } from '@langchain/langgraph';
import { emptyCheckpoint } from '@langchain/langgraph-checkpoint';
import { PostgresSaver } from '@langchain/langgraph-checkpoint-postgres';
import { connect, currentGrant, GrantLost, withAttempt } from 'epochd';
import { FencedSaver } from 'epochd/langgraph';
import PQueue from 'p-queue9';
import pg from 'pg';
import { admin, client, env, formerGrant, nodes, server, waitsForLock } from '../postgres/stage.js';
import { IS_LONG, run, until } from '../support/cluster.js';
import { warningsWith } from '../support/warnings.js';
import { respond, setUp, work } from './manual.js';

process.env.LANGSMITH_TRACING = process.env.LANGCHAIN_TRACING_V2 = 'false';
await setUp(env.OWNER_URL);
await admin('GRANT SELECT, INSERT, UPDATE, DELETE ON checkpoints, checkpoint_blobs, checkpoint_writes TO app');

const poolOf = (max: number) => new pg.Pool({ connectionString: server.url(), max }).on('error', () => undefined);
const pool = poolOf(1);
const saver = new FencedSaver(pool);
const State = Annotation.Root({ steps: Annotation<string[]>({ reducer: (a, b) => [...a, ...b], default: () => [] }) });
const step = (name: string) => () => ({ steps: [name] });

function thread(id: string = randomUUID()) {
  const config = { configurable: { thread_id: id } };
  const put = (by: PostgresSaver = saver, value: unknown = 1) => {
    const checkpoint = { ...emptyCheckpoint(), channel_values: { value }, channel_versions: { value: 1 } };
    return by.put(config, checkpoint, { source: 'loop', step: 0, parents: {} }, { value: 1 });
  };
  const parents = () => admin('SELECT parent_checkpoint_id FROM checkpoints WHERE thread_id = $1', id);
  return { id, config, scope: saver.scopeOf(id), put, parents, count: async () => (await parents()).length };
}

test("the manual's worker runs, and continues its thread", async () => {
  assert.deepEqual([await work(client, server.url()), await work(client, server.url())], [2, 4]);
});

test("a saver needs no barrier, and its own is none for the caller's earlier reads", async () => {
  const { scope, config, put, count } = thread();
  await using strict = connect({ endpoints: nodes.endpoints });
  await strict.withGrant(scope, async (g) => {
    await put(saver.bind(g));
    await saver.bind(g).get(config);
    await assert.rejects(g.execute(pool, 'SELECT'), { name: 'UsageError', message: /Name the barriers/ });
  });
  assert.equal(await count(), 1);
});

test('a graph ends with AttemptReplaced once the retry has taken its thread', async () => {
  const { id, scope, config } = thread();
  const attempt = (number: number, node: () => Promise<unknown>) =>
    withAttempt({ task: id, attempt: number }, () =>
      client.withGrant(scope, (g) => {
        const builder = new StateGraph(State).addNode('work', () => node().then(step(`by ${number}`)));
        const graph = builder.addEdge(START, 'work').compile({ checkpointer: saver.bind(g) });
        return graph.invoke({}, { ...config, durability: 'sync' });
      }),
    );
  // Run the retry outside the graph node's async context, where LangGraph would treat it as a subgraph.
  const retry = AsyncResource.bind(() => attempt(2, () => Promise.resolve()));
  await assert.rejects(attempt(1, retry), { name: 'AttemptReplaced', replacedBy: 2 });
  assert.deepEqual((await saver.get(config))?.channel_values.steps, ['by 2']);
});

test("a bound saver never writes under its successor's grant, and an unbound one warns of that", async () => {
  const { scope, put, count } = thread();
  const queue = new PQueue({ concurrency: 1 });
  const late = client.withGrant(scope, async (old) => {
    await put(saver.bind(old));
    await assert.rejects(thread().put(saver.bind(old)), /is not held here/);
    await nodes.epochctl('revoke', scope);
    await until(() => queue.pending);
    await queue.add(() => put(saver.bind(old)));
  });
  const refused = assert.rejects(late, { name: 'Superseded' });
  await until(count);
  assert.equal(warningsWith('saver.bind'), 0);
  await client.withGrant(scope, { wait: '1m' }, async () => {
    await queue.add(() => until(() => queue.size).then(() => put()));
    await refused;
  });
  assert.deepEqual([await count(), warningsWith('saver.bind')], [2, 1]);
});

test("a successor's read or list shuts every call of a replaced worker out", async () => {
  for (const isList of [false, true]) {
    const { id, config, scope, put, count } = thread();
    const saved = await client.withGrant(scope, () => put());
    const old = await formerGrant(scope);
    await client.withGrant<unknown>(scope, () => (isList ? saver.list(config).next() : saver.getTuple(config)));
    const calls: (() => Promise<unknown>)[] = [
      () => put(),
      () => saver.putWrites(saved, [['a', 1]], 'task'),
      () => saver.deleteThread(id),
      () => saver.prune([id], { strategy: 'delete' }),
      () => saver.getTuple(config),
    ];
    for (const call of calls) await assert.rejects(old.run(call), { name: 'Superseded', recorded: true });
    assert.deepEqual([await count(), (await saver.getTuple(config))?.pendingWrites], [1, []]);
  }
});

test("a write needs its own thread's grant, and protected tables refuse a plain saver", async () => {
  const [mine, other] = [thread("$& {thread_id} é'/"), thread()];
  await client.withGrant(mine.scope, async (g) => {
    await mine.put();
    await assert.rejects(other.put(), /is not held here/);
    await assert.rejects(other.put(new FencedSaver(pool, undefined, { grantFor: () => g })), {
      name: 'CertificateInvalid',
    });
    await assert.rejects(mine.put(new PostgresSaver(pool)), { code: 'ZE007' });
  });
  assert.throws(() => new FencedSaver(pool, undefined, { scope: 'threads/{threadId}' }), /only {thread_id}/);
  assert.throws(() => new FencedSaver(pool, { scope: 'a' } as never), /serializer/);
  assert.throws(() => new FencedSaver(server.url() as never), /fromConnString/);
});

test('a checkpoint has the state as it was at the call', async () => {
  const { config, scope, put } = thread();
  const list = ['before'];
  await client.withGrant(scope, () => Promise.all([put(saver, list), Promise.resolve(list.push('after'))]));
  assert.deepEqual((await saver.getTuple(config))?.checkpoint.channel_values, { value: ['before'] });
});

test('a prune changes all threads or none, and goes through after a write that it waited for', async () => {
  const [a, b] = [thread('prune-a'), thread('prune-b')];
  for (const { scope, put } of [a, a, b, b]) await client.withGrant(scope, () => put());
  const old = await formerGrant(b.scope);
  await client.withGrant(a.scope, async (g) => {
    const prune = () => saver.prune([b.id, a.id]);
    await assert.rejects(old.run(prune), GrantLost);
    assert.deepEqual([await a.count(), await b.count()], [2, 2]);
    const pruneOutside = AsyncResource.bind(() => client.withGrant(b.scope, prune));
    const { pruned } = await g.transaction(poolOf(1), async () => {
      const pruned = pruneOutside();
      await until(waitsForLock);
      return { pruned };
    });
    await pruned;
  });
  assert.deepEqual([await a.count(), await b.count()], [1, 1]);
});

for (const durability of ['sync', 'async', 'exit'] as const) {
  test(`a graph that is taken over half-way does not fork, with durability ${durability}`, async () => {
    const { config, scope, parents, count } = thread();
    const graphWith = (middle: () => typeof State.Update | Promise<typeof State.Update>) =>
      new StateGraph(State)
        .addSequence({ first: step('first'), middle, last: step('last') })
        .addEdge(START, 'first')
        .compile({ checkpointer: saver });
    const successor = graphWith(step('new'));
    let resume: ((update: typeof State.Update) => void) | undefined;
    const stalling = graphWith(() => new Promise((resolve) => (resume = resolve)));
    const late = client.withGrant(scope, () => stalling.invoke({ steps: [] }, { ...config, durability }));
    await until(async () => resume && (await count()) === (durability === 'exit' ? 0 : 3));
    await nodes.epochctl('revoke', scope);
    await client.withGrant(scope, () => successor.invoke(durability === 'exit' ? { steps: [] } : null, config));
    resume?.({ steps: ['late'] });
    await assert.rejects(late, { reason: 'EPOCH_SUPERSEDED' });
    assert.deepEqual((await successor.getState(config)).values, { steps: ['first', 'new', 'last'] });
    assert.equal(new Set(await parents()).size, await count());
  });
}

for (const durability of IS_LONG ? (['async', 'exit'] as const) : (['async'] as const)) {
  test(`a graph without a signal begins no step after its grant, with durability ${durability}`, async () => {
    const { config, scope } = thread();
    let [begun, late] = [0, 0];
    const first = async () => {
      begun++;
      await until(() => currentGrant().lost);
      return {};
    };
    const builder = new StateGraph(State).addSequence({ first, last: () => ({ steps: [String(late++)] }) });
    const graph = builder.addEdge(START, 'first').compile({ checkpointer: saver });
    const start = async () =>
      (await graph.stream({ steps: [] }, { ...config, durability })).pipeTo(new WritableStream());
    const revoke = until(() => begun).then(() => nodes.epochctl('revoke', scope));
    await assert.rejects(client.withGrant(scope, start), { reason: 'EPOCH_SUPERSEDED' });
    await revoke;
    const [outlived] = await client.withGrant(scope, async () => [
      assert.rejects(start(), /GrantLost.*read its stream to the end/),
      await until(() => begun === 2),
    ]);
    await outlived;
    assert.equal(late, 0);
  });
}

test("the manual's handler responds at once, and saves its run whether or not the browser reads it", async () => {
  const { config, scope } = thread('8');
  for (const browser of ['reads', 'leaves', 'hangs']) {
    let hasResponded = false;
    const answer = () => until(() => hasResponded).then(() => ({ messages: [browser] }));
    const response = await respond(client, saver, answer);
    hasResponded = true;
    if (browser === 'reads') assert.match(await response.text(), /reads/);
    if (browser === 'leaves') await response.body?.cancel();
    const saved = await client.withGrant(scope, { wait: '30s' }, () => saver.getTuple(config));
    assert.ok(JSON.stringify(saved?.checkpoint.channel_values).includes(browser));
  }
});

test("the grant's signal stops a graph, and the block throws the loss", async () => {
  const { config, scope } = thread();
  const hang = () => nodes.epochctl('revoke', scope).then(() => new Promise<never>(() => undefined));
  const graph = new StateGraph(State).addNode({ hang }).addEdge(START, 'hang').compile({ checkpointer: saver });
  await assert.rejects(
    client.withGrant(scope, ({ signal }) => graph.invoke({ steps: [] }, { ...config, signal })),
    GrantLost,
  );
});

test('each grant reaches its own branches, subgraphs, streams and interrupts', async () => {
  const ask = () => ({ steps: [interrupt<string, string>('well?')] });
  const inner = new StateGraph(State).addNode({ ask }).addEdge(START, 'ask').compile();
  const builder = new StateGraph(State).addNode('a', step('a')).addNode('b', step('b')).addNode('inner', inner);
  for (const node of ['a', 'b', 'inner'] as const) builder.addEdge(START, node);
  const graph = builder.compile({ checkpointer: new FencedSaver(poolOf(2)) });
  const runs = [thread(), thread(), thread()].map(async ({ config, scope, id }) => {
    await client.withGrant(scope, async () => {
      for await (const update of await graph.stream({ steps: [] }, config)) assert.ok(update);
    });
    const { steps } = await client.withGrant(scope, () => graph.invoke(new Command({ resume: id }), config));
    assert.deepEqual(steps, ['a', 'b', id]);
  });
  await Promise.all(runs);
});

test("LangGraph's validation suite passes", { skip: !IS_LONG && 'runs with EPOCHD_LONG=1' }, async (t) => {
  const options = ['--globals', '--no-cache', '--reporter=json', '--testTimeout=60000', '--hookTimeout=60000'];
  const args = ['node_modules/vitest/vitest.mjs', 'run', 'validation.spec.js', ...options];
  await run(process.execPath, [...args, '--outputFile=validation.json'], { env });
  const written = await readFile('validation.json', 'utf8');
  const report = JSON.parse(written) as { numTotalTests: number; numPassedTests: number };
  t.diagnostic(`${report.numPassedTests} of ${report.numTotalTests} tests passed`);
  assert.ok(report.numPassedTests > 0 && report.numPassedTests === report.numTotalTests);
});
