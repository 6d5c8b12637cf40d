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

test('a named write replays after any number of unnamed ones', async () => {
  await client.withGrant('progress', async (g) => {
    await g.putRecord('0', { intent: 'start' });
    for (let page = 1; page <= 40; page++) await g.putRecord(String(page));
  });
  const { replayed } = await client.withGrant('progress', (g) => g.putRecord('0', { intent: 'start' }));
  assert.deepEqual([replayed, (await client.getRecord('progress')).text], [true, '40']);
});

const isWrite = (url: string, { method }: { method: string }) => url.includes('/v1/record?') && method !== 'GET';

/** Writes the record as a second process would under the same grant, with a clock that is an hour ahead. */
async function overtake(url: string, body: string | undefined, writes: number): Promise<void> {
  const { epoch, session_id, request_id } = JSON.parse(body ?? '') as Record<string, number>;
  for (let count = 1; count <= writes; count++) {
    const other = { epoch, session_id, value: '', request_id: Number(request_id) + 3_600_000_000 + count };
    assert.equal((await fetch(url, { method: 'PUT', body: JSON.stringify(other) })).status, 200);
  }
}

test('a late copy of a write or a delete changes nothing, after any number of later ones', async () => {
  const copies: (() => Promise<Response>)[] = [];
  const holdsFirstTries: Fetch = (url, init) => {
    if (!isWrite(url, init) || copies.length === 2 || (copies.length === 1 && init.method === 'PUT')) {
      return fetch(url, init);
    }
    copies.push(() => fetch(url, { ...init, signal: null }));
    return Promise.resolve(new Response('', { status: 504 }));
  };
  await using g = await connect({ endpoints, fetch: holdsFirstTries }).grant('late copies');
  await g.putRecord('page 1');
  await g.deleteRecord();
  for (let page = 2; page < 20; page++) await g.putRecord(`page ${page}`);
  const { revision } = await g.putRecord('done');
  assert.equal(copies.length, 2);
  for (const send of copies) assert.match(await (await send()).text(), /REQUEST_ID_TOO_OLD/);
  const record = await g.getRecord();
  assert.deepEqual([record.text, record.revision], ['done', revision]);
});

test('concurrent writes of a grant all take effect, in the order of their calls', async () => {
  await using g = await client.grant('concurrent');
  const changes = await Promise.all(Array.from({ length: 30 }, (_, page) => g.putRecord(String(page))));
  const revisions = changes.map(({ revision }) => revision);
  assert.deepEqual(revisions, [...new Set(revisions)].toSorted());
  assert.equal((await g.getRecord()).text, '29');
});

test('writes that wait behind an unanswered one share its deadline', async () => {
  const unanswered: Fetch = (url, init) =>
    isWrite(url, init) ? Promise.resolve(new Response('', { status: 504 })) : fetch(url, init);
  await using g = await connect({ endpoints, fetch: unanswered, deadline: '3s' }).grant('queued');
  const writes = Array.from({ length: 20 }, () => g.putRecord('x').catch((error: unknown) => String(error)));
  assert.match(JSON.stringify((await Promise.all(writes)).at(-1)), /nothing was written/);
});

test('an overtaken write is sent again, unless it may have taken effect', async () => {
  for (const [isDelivered, isAnswered, writes] of [
    [false, true, 20],
    [false, false, 1],
    [true, false, 20],
  ] as const) {
    let isFirst = true;
    const overtaken: Fetch = async (url, init) => {
      if (!isWrite(url, init) || !isFirst) return fetch(url, init);
      isFirst = false;
      if (isDelivered) await fetch(url, init);
      await overtake(url, init.body, writes);
      return isAnswered ? fetch(url, init) : new Response('', { status: 504 });
    };
    await using g = await connect({ endpoints, fetch: overtaken }).grant(`overtaken ${isAnswered} ${writes}`);
    if (isDelivered) await assert.rejects(g.putRecord('own'), { name: 'Unavailable', message: /outcome is unknown/ });
    else await g.putRecord('own');
    assert.equal((await g.getRecord()).text, isDelivered ? '' : 'own');
  }
});
