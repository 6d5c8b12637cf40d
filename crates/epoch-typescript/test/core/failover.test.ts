import assert from 'node:assert/strict';
import { join } from 'node:path';
import { after, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { connect, EventsMissed } from 'epochd';
import { IS_LONG, Nodes, until } from '../support/cluster.js';

const [KILLS, GRANTS] = IS_LONG ? [10, 1000] : [2, 50];
const TTL_MS = 10_000;
const nodes = await Nodes.start(3);
const client = connect({ endpoints: nodes.endpoints, ttl: TTL_MS, deadline: '1m' });
const leader = () => until(async () => (await nodes.get('/v1/cluster')).leader as number);
after(() => client.close().then(() => nodes.stop()));

test(`${KILLS} leader kills under ${GRANTS} grants lose none`, async (t) => {
  const start = performance.now();
  const grants = await Promise.all(Array.from({ length: GRANTS }, (_, index) => client.grant(`many/${index}`)));
  t.diagnostic(`granted in ${(performance.now() - start).toFixed(0)} ms`);
  let outlasted;
  for (let kill = 0; kill < KILLS; kill++) {
    const node = await leader();
    await nodes.kill(node);
    outlasted = sleep(TTL_MS);
    await client.withGrant('during the election', () => undefined);
    nodes.serve(node);
    await until(() => nodes.get('/v1/scope?scope=a', node));
    if (IS_LONG) await sleep(TTL_MS / 4);
  }
  await outlasted;
  await Promise.all(grants.map((g) => g.putRecord('the cluster agrees')));
  if (IS_LONG) {
    const before = process.cpuUsage();
    await sleep(10_000);
    const { user, system } = process.cpuUsage(before);
    t.diagnostic(`idle: ${((user + system) / 1e5).toFixed(1)}% of a core, ${process.memoryUsage.rss() >> 20} MiB`);
  }
  await Promise.all(grants.map((g) => g.release()));
  assert.deepEqual((await nodes.get('/v1/sessions')).sessions, []);
});

test('a watch sees each change once across a killed leader, and says that it missed a restore', async () => {
  const take = (scope: string) => client.withGrant(scope, { ttl: '10m' }, ({ epoch }) => epoch);
  const old = await client.grant('leader', { ttl: '10m' });
  const backup = join(nodes.folder, 'backup');
  await nodes.epochctl('backup', 'save', backup);
  const node = await leader();
  // The first endpoint serves the watches, so they lose their node too.
  const endpoints = [...nodes.endpoints.slice(node - 1), ...nodes.endpoints.slice(0, node - 1)];
  await using observer = connect({ endpoints, deadline: '1m' });
  const watch = await observer.watch({ prefix: 'watched/' });
  const leaders = observer.follow('leader');
  assert.equal((await leaders.next()).value?.epoch, old.epoch);

  const epochs = [];
  for (let turn = 0; turn < 6; turn++) {
    const killed = turn === 3 ? nodes.kill(node) : undefined;
    epochs.push(await take('watched/a'));
    await killed;
  }
  let cursor: string | undefined;
  for (const expected of epochs.flatMap((epoch) => [`granted ${epoch}`, `released ${epoch}`])) {
    const event = (await watch.next()).value;
    assert.equal(`${String(event?.kind)} ${String(event?.epoch)}`, expected);
    cursor = event?.cursor;
  }

  await nodes.restore(backup);
  await take('watched/b');
  await assert.rejects(watch.next(), EventsMissed);
  await assert.rejects(async () => (await observer.watch({ prefix: 'watched/', after: cursor })).next(), EventsMissed);
  assert.deepEqual(await leaders.next(), { done: false, value: undefined });
  await using g = await client.grant('leader');
  assert.equal((await leaders.next()).value?.epoch, g.epoch);
});

test('a frozen leader costs neither a grant nor a place in the queue', { skip: !IS_LONG }, async () => {
  const g = await client.grant('frozen', { ttl: '5s' });
  const waiting = client.grant('frozen', { wait: '1h', ttl: '10m' });
  await until(async () => (await nodes.get('/v1/scope?scope=frozen')).waiting);
  nodes.signal(await leader(), 'SIGSTOP');
  await sleep(20_000);
  await g.putRecord('');
  await g.release();
  assert.ok((await waiting).epoch > g.epoch);
});
