import assert from 'node:assert/strict';
import { test } from 'node:test';
import { until } from '../support/cluster.js';
import { client } from './stage.js';

test('a record is listed with its lifetime, and is gone after that', async () => {
  const prefix = 'a b+c&d=%2F#/é/';
  const scope = `${prefix}long`;
  await client.withGrant('another', (g) => g.putRecord('x'));
  await client.withGrant(`${prefix}short`, (g) => g.putRecord('x', { ttl: 1001 }));
  const change = await client.withGrant(scope, (g) => g.putRecord('abc', { ttl: '365d' }));
  await until(async () => (await client.getRecord(`${prefix}short`)).revision === 0);

  const { revision, epoch, expires } = await client.getRecord(scope);
  const written = new Date(Number(expires) - 365 * 86_400_000);
  assert.deepEqual(change, { revision, replayed: false });
  assert.deepEqual(await client.listRecords(prefix), [{ scope, revision, epoch, size: 3, written, expires }]);
});

test('a bad lifetime is refused, and nothing is written', async () => {
  await using g = await client.grant('bad');
  for (const ttl of [0, 60, '366d', 'soon']) {
    await assert.rejects(g.putRecord('x', { ttl }), { name: 'UsageError', message: /ttl/ });
  }
  await assert.rejects(g.deleteRecord({ ttl: '1h' } as object), { name: 'UsageError' });
  assert.deepEqual(await client.listRecords('bad'), []);
});
