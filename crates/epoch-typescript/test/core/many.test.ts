// Tests grants that share their keepalive requests and their loss streams.

import assert from 'node:assert/strict';
import { describe, test } from 'node:test';
import { type Client, connect, type Fetch, type Grant, type GrantOptions } from 'epochd';
import { IS_LONG, until } from '../support/cluster.js';
import { endpoints, lossOf, nodes, proxied } from './stage.js';

const take = (client: Client, prefix: string, count: number, options?: GrantOptions) =>
  Promise.all(Array.from({ length: count }, (_, index) => client.grant(`${prefix}/${index}`, options)));

async function learnsOfRevoke(g: Grant | undefined): Promise<void> {
  assert.ok(g);
  await nodes.epochctl('revoke', g.scope);
  assert.equal((await lossOf(g)).reason, 'EPOCH_SUPERSEDED');
}

/** Makes a client that records the sessions in each of its keepalives. `before` can throw to fail a request. */
function recording(before: (ids: string[]) => void = () => undefined) {
  const sent: string[][] = [];
  const recorder: Fetch = (url, init) => {
    if (/keepalives?$/.test(url)) {
      sent.push((url + String(init.body)).match(/[\da-f-]{36}\.\d+\.\d+/g) ?? []);
      before(sent.at(-1) ?? []);
    }
    return fetch(url, init);
  };
  return { sent, client: connect({ endpoints, fetch: recorder, ttl: '10m', deadline: '1m' }) };
}

test("many grants are renewed in few requests, each within a node's limit", async () => {
  const { sent, client } = recording();
  const grants = await take(client, 'few', IS_LONG ? 450 : 40, { ttl: '12s' });
  await until(() => sent.some(({ length }) => length === Math.min(grants.length, 400)));
  const first = sent.length;
  await until(() => new Set(sent.slice(first).flat()).size === grants.length);
  assert.ok(sent.length - first < grants.length / 4);
  await learnsOfRevoke(grants.pop());
  assert.ok(grants.every((g) => !g.lost));
  await client.close();
});

describe('grants of one client', { concurrency: true }, () => {
  test('need few streams, and each learns only of its own revoke', async (t) => {
    const { proxy, behind } = await proxied(t);
    const grants: Grant[] = [];
    for (let count = 1; count <= 8; count++) {
      grants.push(await behind.grant(`streams/${count}`));
      await until(() => proxy.count('/keepalive') + proxy.count('/keepalives') >= count);
    }
    await until(() => proxy.streams.length === 1);
    await learnsOfRevoke(grants.shift());
    // The next revoke happens while no loss stream is connected.
    proxy.rule = () => 503;
    proxy.cut();
    const missed = grants.pop();
    await nodes.epochctl('revoke', missed?.scope ?? '');
    proxy.rule = () => 'pass';
    await until(() => missed?.lost);
    assert.ok(grants.every((g) => !g.lost));
    await behind.close();
    await until(() => proxy.streams.length === 0);
  });

  test('outlive one of them that stalls, without any stream', async (t) => {
    const { proxy, behind } = await proxied(t, { ttl: '5s' });
    proxy.rule = (path) => (path.endsWith('/losses') ? 429 : 'pass');
    const grants = await take(behind, 'beside', 3);
    const stuck = await behind.grant('beside/stuck', { stallLimit: '1s' });
    await learnsOfRevoke(grants.pop());
    assert.match((await lossOf(stuck)).message, /stall limit/);
    assert.ok(proxy.count('/keepalives') > 0);
    await Promise.all(grants.map((g) => g.putRecord('the cluster agrees')));
    await behind.close();
  });

  test('leave a released one out of a repeated keepalive', async () => {
    const { sent, client } = recording(({ length }) => assert.ok(length < 3));
    const grants = await take(client, 'left out', 3, { ttl: '10s' });
    await until(() => sent.at(-1)?.length === 3);
    await grants.pop()?.release();
    const first = sent.length;
    await until(() => sent.length > first);
    assert.ok(sent.slice(first).every(({ length }) => length < 3));
    await client.close();
  });

  test('are lost, with the cause, if their shared keepalives are denied', async (t) => {
    const { proxy, behind } = await proxied(t, { ttl: '4s' });
    const grants = await take(behind, 'denied', 3);
    await until(() => proxy.count('/keepalives'));
    proxy.rule = (path) => (path.includes('/keepalive') ? 403 : 'pass');
    for (const g of grants) assert.match((await lossOf(g)).message, /keepalives were denied/);
    await behind.close();
  });
});
