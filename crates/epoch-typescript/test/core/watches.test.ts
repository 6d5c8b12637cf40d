// Tests `get`, `list`, `watch` and `follow`: first on a node, and then on stand-ins for nodes that fail.

import assert from 'node:assert/strict';
import { describe, test } from 'node:test';
import { connect, EventsMissed, type Fetch } from 'epochd';
import { until } from '../support/cluster.js';
import { client, endpoints, nodes, proxied, queued } from './stage.js';
import { epochsOf, event, GONE, line, type Lines, standIns } from './stand-ins.js';

describe('on a node', { concurrency: true }, () => {
  test('get, list and events show the holder, its metadata and the time of its grant', async () => {
    const scope = 'seen/a b+c&é';
    const watch = await client.watch({ scope });
    const g = await client.grant(scope, { metadata: 'host:1' });
    const state = await client.get(scope);
    assert.ok(state.granted instanceof Date);
    const holding = { scope, holder: g.holder, epoch: g.epoch, metadata: 'host:1', granted: state.granted };
    assert.deepEqual(state, { ...holding, held: true, waiting: 0, delayed: false });
    const listed = await client.list('seen/');
    assert.deepEqual(listed, [state]);
    await g.release();
    assert.deepEqual(await client.get(scope), { scope, held: false, waiting: 0, delayed: false });
    const [granted, released] = await Promise.all([watch.next(), watch.next()]);
    assert.partialDeepStrictEqual(granted.value, { ...holding, kind: 'granted' });
    assert.partialDeepStrictEqual(released.value, { ...holding, kind: 'released' });
    using later = await client.watch({ prefix: 'seen/', after: listed.cursor });
    assert.deepEqual(await later.next(), released);
  });

  test('a follower sees each leader once, and no gap in a handover', async () => {
    const leaders = client.follow('led');
    const next = async () => (await leaders.next()).value?.metadata;
    assert.equal(await next(), undefined);
    const first = await client.grant('led', { metadata: 'first' });
    assert.equal(await next(), 'first');
    const standby = client.grant('led', { wait: 'forever', metadata: 'second' });
    await queued('led', 1);
    await first.release();
    assert.equal(await next(), 'second');
    await client.resume(await (await standby).detach(), { step: 1, holder: 'next host', metadata: 'third' });
    assert.partialDeepStrictEqual((await leaders.next()).value, { holder: 'next host', metadata: 'third' });
    await nodes.epochctl('revoke', 'led');
    assert.deepEqual(await leaders.next(), { done: false, value: undefined });
  });

  test('a break, a signal and a close each end the loop and its connection', async (t) => {
    const { proxy, behind } = await proxied(t);
    const isConnected = () => proxy.requests.some(({ url, socket }) => url?.includes('/watch') && !socket.destroyed);
    await using g = await client.grant('ended');
    for await (const leader of behind.follow('ended')) if (leader) break;
    await until(() => !isConnected());

    const cancel = new AbortController();
    const { signal } = cancel;
    const loops = [await behind.watch({ scope: 'ended', signal }), behind.follow('ended', { signal })];
    const aborted = loops.map((loop) => assert.rejects(Array.fromAsync<unknown>(loop), RangeError));
    await until(() => proxy.count('current=true') >= 2);
    cancel.abort(new RangeError());
    await Promise.all(aborted);
    await assert.rejects(behind.watch({ signal }), RangeError);
    await until(() => !isConnected());

    const open = [await behind.watch({ scope: 'ended' }), behind.follow('ended')];
    await Promise.all([...open.map((loop) => Array.fromAsync<unknown>(loop)), behind.close()]);
    await until(() => !isConnected());
  });

  test('bad options are refused', async () => {
    for (const options of [{ scope: 'a', prefix: 'a' }, { scope: '' }, { after: '7' }, { from: '7.0' }, 'a']) {
      await assert.rejects(client.watch(options as object), { name: 'UsageError' });
    }
    assert.throws(() => client.follow('a', { after: '7.0' } as object), { name: 'UsageError' });
    await assert.rejects(client.list('a'.repeat(513)), { name: 'UsageError' });
  });

  test('a node that lacks a field is told apart from a bad argument', async () => {
    // A node refuses a misspelt field as an older node refuses a new one.
    const misspell = (text: string) => text.replace(/any_of|readable_only|current/, '$&_x');
    const old: Fetch = async (url, init) => {
      const response = await fetch(misspell(url), { ...init, body: init.body && misspell(init.body) });
      return response.ok ? response : new Response((await response.text()).replaceAll('_x', ''), response);
    };
    const dropping: Fetch = (url, init) => fetch(url.replace('&current=true', ''), init);
    const forwarding: Fetch = (url, init) => fetch(url, { ...init, body: init.body?.replace(/"any_of":{.*?},/, '') });
    const upgrade = /too old.*version raise --to 6/;
    await using other = connect({ endpoints, fetch: old });
    await assert.rejects(other.grantAny(['a', 'b']), upgrade);
    await assert.rejects(connect({ endpoints, fetch: forwarding }).grantAny(['a', 'b']), upgrade);
    await assert.rejects(other.list(), upgrade);
    await assert.rejects(other.follow('a').next(), upgrade);
    await assert.rejects(connect({ endpoints, fetch: dropping }).follow('a').next(), upgrade);
  });
});

describe('a watch', { concurrency: true }, () => {
  test('gets from another node the events that a restarted one lacks', async () => {
    let tries = 0;
    const watch = await standIns(
      () => [GONE],
      (after) => (++tries > 1 && after === '1.0' ? [line(2, event(2))] : undefined),
    ).watch({ after: '1.0' });
    assert.deepEqual(await epochsOf(watch, 1), [2]);
  });

  test('has missed events if no reachable node has them, even after empty answers', async () => {
    const watch = await standIns(
      () => [line(1), GONE],
      () => undefined,
      () => [line(1), GONE],
    ).watch({ after: '1.0' });
    await assert.rejects(watch.next(), EventsMissed);
  });

  test('keeps only a part of what a slow reader has not read', async () => {
    const epochs = Array.from({ length: 3000 }, (_, index) => index + 1);
    const large = (at: number) => line(at, { ...event(at), metadata: 'm'.repeat(1000) });
    let connections = 0;
    const watch = await standIns((after) => {
      connections++;
      return [...epochs.slice(Number(after)).map(large), 'silence'];
    }).watch({ after: '0.0' });
    await new Promise(setImmediate);
    assert.deepEqual(await epochsOf(watch, epochs.length), epochs);
    assert.ok(connections > 1);
  });

  test('that follows starts again after missed events, and repeats no state', async () => {
    const answers: Lines[] = [
      [line(1, event(1, 'held')), GONE],
      [line(5, { ...event(1, 'held'), cursor: '5.0' }), GONE],
      [line(9, { ...event(9, 'free'), epoch: 0 }), line(10, event(10, 'revoked')), line(11, event(11)), 'silence'],
    ];
    const epochs = [];
    for await (const leader of standIns((after) => (after === null ? answers.shift() : undefined)).follow('a')) {
      if (epochs.push(leader?.epoch) === 3) break;
    }
    assert.deepEqual(epochs, [1, undefined, 11]);
  });
});
