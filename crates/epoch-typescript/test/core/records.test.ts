import assert from 'node:assert/strict';
import { test } from 'node:test';
import { connect, type Fetch } from 'epochd';
import { until } from '../support/cluster.js';
import { client, endpoints } from './stage.js';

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

test('a node that refuses or drops the lifetime is named as too old', async () => {
  const rename: Fetch = async (url, init) => {
    if (init.method !== 'PUT') return fetch(url, init);
    const refusal = await fetch(url, { ...init, body: init.body?.replace('"ttl"', '"ttx"') });
    return new Response((await refusal.text()).replaceAll('ttx', 'ttl'), refusal);
  };
  const drop: Fetch = (url, init) =>
    fetch(url, init.method === 'PUT' ? { ...init, body: init.body?.replace(/,"ttl":"\w+"/, '') } : init);
  for (const older of [rename, drop]) {
    await using g = await connect({ endpoints, fetch: older }).grant(older.name);
    await assert.rejects(g.putRecord('x', { ttl: '1h' }), { reason: 'UNIMPLEMENTED', message: /upgrade every node/ });
  }
});
