// Tests acquires of any one of a set and of several scopes together, and waits that outlast their session.

import assert from 'node:assert/strict';
import { describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { connect, currentGrant, type Fetch, type Grant, GrantLost, ScopeHeld } from 'epochd';
import { decodeJwt } from 'jose';
import { type Lease, RAISE_BARRIER } from '../../src/lease.js';
import { until } from '../support/cluster.js';
import { client, endpoints, launch, lossOf, nodes, program, proxied, queued, sessionsOf } from './stage.js';

const slots = (name: string, length: number) => Array.from({ length }, (_, index) => `${name}/${index}`);
const heldUnder = async (prefix: string) => (await client.list(prefix)).map(({ scope }) => scope);
const revoke = (scope: string) => nodes.epochctl('revoke', scope);

describe('any one of a set', { concurrency: true }, () => {
  test('is a free scope with its own certificate, record and handle, until all are taken', async () => {
    const set = ['any/😀', 'any/😁'];
    await using first = await client.grantAny(set.values());
    const handle = await client.withAnyGrant(new Set(set), async (g) => {
      assert.deepEqual([first.scope, g.scope].sort(), set);
      assert.ok(JSON.stringify(decodeJwt(await g.certify())).includes(g.scope));
      await g.putRecord('second');
      await assert.rejects(client.grantAny(set), { name: 'ScopeHeld', message: /and 1 more: all are taken/ });
      await assert.rejects(client.grantAny(set, { wait: 50 }), { name: 'ScopeHeld', reason: 'WAIT_EXPIRED' });
      return g.detach();
    });
    const g = await client.resume(handle, { step: 1 });
    assert.equal((await g.getRecord()).text, 'second');
    void g.release();
    await using again = await client.grantAny(set);
    assert.equal(again.scope, g.scope);
  });

  test('may be one of 1,024 long names', async () => {
    const set = Array.from({ length: 1024 }, (_, index) => `${'l'.repeat(80)}${String(index).padEnd(48, 'x')}`);
    assert.ok(set.includes(await client.withAnyGrant(set, { metadata: 'm'.repeat(1024) }, (g) => g.scope)));
    const longer = set.map((scope) => `l${scope}`);
    await assert.rejects(client.grantAny(longer), { name: 'UsageError', message: /have 132096 bytes/ });
  });

  test('goes to agents in the order of their waits, so that all get equal turns', async () => {
    const set = slots('fair', 2);
    const [agents, rounds] = [6, 3];
    const running: Grant[] = await Promise.all(set.map(() => client.grantAny(set)));
    const waits: Promise<Grant>[] = [];
    const enqueue = async () => {
      // Every other agent names the scopes in another order.
      await queued('fair/0', waits.push(client.grantAny(waits.length % 2 ? set : set.toReversed(), { wait: '1h' })));
    };
    while (waits.length < agents - set.length) await enqueue();
    for (let turn = 0; turn < agents * rounds; turn++) {
      const ending = running.shift() ?? assert.fail();
      await ending.release();
      const [place, next] = await Promise.race(waits.map(async (wait, index) => [index, await wait] as const));
      assert.deepEqual([place, next.scope], [0, ending.scope]);
      running.push(next);
      void waits.shift();
      await enqueue();
    }
    await Promise.all([...running, ...waits].map(async (g) => (await g).release()));
  });

  test('leaves nothing after a cancelled wait or a close', async () => {
    const set = slots('left', 2);
    await using held = await client.grantAll(set);
    const other = connect({ endpoints, holder: 'leaves', ttl: '10m' });
    const cancel = new AbortController();
    const cancelled = other.grantAny(set, { wait: 'forever', signal: cancel.signal });
    const closed = assert.rejects(other.grantAny(set, { wait: Infinity }), /closed during the wait/);
    await queued('left/1', 2);
    cancel.abort(new RangeError());
    await assert.rejects(cancelled, RangeError);
    await Promise.all([other.close(), closed]);
    assert.deepEqual(await sessionsOf('leaves'), []);
  });
});

describe('several scopes together', { concurrency: true }, () => {
  test('come in order, each behind its barrier, and end in one call', async (t) => {
    const { proxy, behind } = await proxied(t);
    const raised: string[] = [];
    const barriers = [{ [RAISE_BARRIER]: ({ scope }: Lease) => Promise.resolve(void raised.push(scope)) }];
    await behind.withAllGrants(['all/b', 'all/a'], { barriers }, async ([b, a]) => {
      assert.deepEqual([b.scope, a.scope, ...raised], ['all/b', 'all/a', 'all/b', 'all/a']);
      assert.deepEqual([currentGrant('all/a') === a, currentGrant('all/b') === b], [true, true]);
      await Promise.all([a.putRecord('a'), b.putRecord('b')]);
      await assert.rejects(a.detach(), { name: 'UsageError', message: /together with others/ });
    });
    assert.deepEqual([await heldUnder('all/'), proxy.count('/release')], [[], 0]);
  });

  test('are none if one is taken, or if a barrier fails', async () => {
    await using other = connect({ endpoints, holder: 'none', ttl: '10m' });
    await using taken = await client.grant('none/1');
    const refusal = { name: 'ScopeHeld', holder: taken.holder, message: /^"none\/1" has another holder, "/ };
    await assert.rejects(other.grantAll(slots('none', 3)), refusal);
    await assert.rejects(other.grant('none/1'), refusal);
    const raise = ({ scope }: Lease) => (scope === 'none/2' ? Promise.reject(new RangeError()) : Promise.resolve());
    await assert.rejects(other.grantAll(['none/0', 'none/2'], { barriers: [{ [RAISE_BARRIER]: raise }] }), RangeError);
    await assert.rejects(other.grantAll(['none/0'], { wait: '1s' } as object), /cannot wait/);
    assert.deepEqual([await heldUnder('none/'), await sessionsOf('none')], [['none/1'], []]);
  });

  test('are lost and released one by one', async () => {
    await using other = connect({ endpoints, holder: 'each', ttl: '10m' });
    await assert.rejects(async () => {
      await using grants = await other.grantAll(['each/0', 'each/1', 'each/2']);
      const [released, revoked, kept] = grants;
      await released.release();
      await revoke(revoked.scope);
      assert.equal((await lossOf(revoked)).detail.scope, 'each/1');
      await kept.putRecord('still held');
      assert.deepEqual(await heldUnder('each/'), ['each/2']);
    }, GrantLost);
    assert.deepEqual(await sessionsOf('each'), []);
  });

  test('send the digest that the cluster expects', async () => {
    const differs: boolean[] = [];
    const recording: Fetch = async (url, init) => {
      const response = await fetch(url, init);
      if (url.endsWith('/keepalives')) differs.push((await response.clone().text()).includes('"grants_differ":true'));
      return response;
    };
    await using other = connect({ endpoints, fetch: recording, ttl: '10m' });
    const grants = await other.grantAll(slots('digest', 64));
    await until(() => differs.length);
    assert.equal(differs[0], false);
    await grants.release();
    assert.deepEqual(await heldUnder('digest/'), []);
  });
});

describe('a wait', { concurrency: true }, () => {
  test('whose session expires after its time is up has run out', async () => {
    await using held = await client.grant('time up');
    const late: Fetch = async (url, init) => {
      if (!url.endsWith('/acquire')) return fetch(url, init);
      await sleep(100);
      return Response.json({ reason: 'SESSION_EXPIRED', detail: '' }, { status: 404 });
    };
    await using other = connect({ endpoints, fetch: late });
    await assert.rejects(other.grant('time up', { wait: 50 }), ScopeHeld);
  });

  test('closes the session that it has left in the queue', async () => {
    await using held = await client.grant('left behind');
    const opens = new Set<string | undefined>();
    const lapsing: Fetch = async (url, init) => {
      if (url.endsWith('/sessions')) opens.add(init.body);
      if (opens.size > 1) return fetch(url, init);
      if (init.method === 'DELETE') return new Response(null, { status: 401 });
      if (!url.endsWith('/acquire')) return fetch(url, init);
      fetch(url, init).catch(() => undefined);
      await queued(held.scope, 1);
      return Response.json({ reason: 'SESSION_EXPIRED', detail: '' }, { status: 404 });
    };
    await using other = connect({ endpoints, fetch: lapsing, holder: 'lapses', ttl: '10m' });
    const waiting = other.grant(held.scope, { wait: '1h' });
    await until(() => opens.size > 1);
    await held.release();
    await (await waiting).release();
    await until(async () => (await sessionsOf('lapses')).length === 0);
  });

  test('without a limit outlasts an outage, warns of it, and stays within the limit on the wire', async (t) => {
    const warned = t.mock.method(process, 'emitWarning', () => undefined).mock;
    await using held = await client.grant('outage');
    let isUp = false;
    const failing: Fetch = (url, init) =>
      isUp || warned.callCount() ? fetch(url, init) : Promise.reject(new Error('down'));
    await using other = connect({ endpoints, fetch: failing, ttl: '10m', deadline: '1s' });
    // Until a node has answered, the endpoints may be wrong.
    const strays = [other.grant('outage', { wait: 'forever' }), other.follow('outage').next()];
    await Promise.all(strays.map((stray) => assert.rejects(stray, { name: 'Unavailable' })));
    isUp = true;
    await other.get('outage');
    isUp = false;
    const waiting = other.grant('outage', { wait: 'forever' });
    await queued('outage', 1);
    await held.release();
    assert.ok((await waiting).epoch > held.epoch);
    assert.match(String(warned.calls[0]?.arguments[0]), /without a limit goes on.*\(down\)/);
  });

  test('queues again if its grant has ended before the answer came', async () => {
    await using held = await client.grant('unclaimed');
    const refusals = [Response.json({ reason: 'EPOCH_SUPERSEDED', detail: 'the grant has ended' }, { status: 412 })];
    const late: Fetch = async (url, init) =>
      (url.endsWith('/v1/acquire') ? refusals.pop() : undefined) ?? fetch(url, init);
    await using other = connect({ endpoints, fetch: late });
    const waiting = other.grant('unclaimed', { wait: '1m' });
    await queued('unclaimed', 1);
    await held.release();
    assert.ok((await waiting).epoch > held.epoch);
    assert.deepEqual(refusals, []);
  });

  test('does not queue again when its attempt is replaced', async () => {
    await using held = await client.grant('replaced');
    const waiting = client.grant('replaced', { wait: 'forever', task: 'standby', attempt: 1 });
    const refused = assert.rejects(waiting, { name: 'AttemptReplaced' });
    await queued('replaced', 1);
    await client.withGrant('replacing', { task: 'standby', attempt: 2 }, () => refused);
  });
});

test("the manual's pool runs", async (t) => {
  const { code, lines, errors } = await launch(t, [program('pool')]).ended;
  assert.deepEqual([code, errors], [0, '']);
  assert.match(lines.shift() ?? '', /^sandboxes\/\d+ false$/);
  const handover = ['tasks/7 is held by host-1', 'tasks/7 false', 'tasks/7 granted host-2', 'tasks/7 released host-2'];
  assert.deepEqual(lines, ['route to host-1:8080', ...handover]);
});
