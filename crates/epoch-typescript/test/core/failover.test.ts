import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { connect } from 'epochd';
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
