// Tests the call that opens a session and acquires its scope.

import assert from 'node:assert/strict';
import { describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { connect, type Fetch } from 'epochd';
import { decodeJwt } from 'jose';
import { until } from '../support/cluster.js';
import type { Proxy } from '../support/proxy.js';
import { client, endpoints, nodes, proxied, sessionsOf, stateOf } from './stage.js';

/** Returns the calls that the proxy has seen since this function last ran, except background calls. */
function callsOf(proxy: Proxy): string[] {
  const requests = proxy.requests.splice(0).filter(({ url = '' }) => !/livez|losses|keepalive|jwks/.test(url));
  // Remove duplicates, because on a slow machine the client may retry a call.
  return [...new Set(requests.map(({ method = '', url = '' }) => `${method} ${url.replace(/[\da-f.-]{38,}/, 'ID')}`))];
}

const grantsOf = async (scope: string) => (await nodes.get(`/v1/history?scope=${scope}`)).grants as unknown[];

describe('an open', { concurrency: true }, () => {
  for (const attempt of [{}, { task: 'one call', attempt: 2 }]) {
    test(`brings the grant with its terms, and a job ends with one more call: ${JSON.stringify(attempt)}`, async (t) => {
      const { proxy, behind } = await proxied(t);
      const g = await behind.grant(t.name, { ...attempt, metadata: 'm', audience: ['a', 'b'] });
      const { epoch, metadata } = await stateOf(t.name);
      assert.deepEqual([epoch, metadata, decodeJwt(g.certificate).aud], [g.epoch, 'm', ['a', 'b']]);
      await g.release();
      assert.deepEqual(callsOf(proxy), ['POST /v1/sessions', 'DELETE /v1/sessions/ID']);
    });
  }

  test('whose answers are lost yields one session and one epoch', async (t) => {
    const { proxy, behind } = await proxied(t, { holder: 'lost-twice' });
    proxy.rule = (path) => (path === '/v1/sessions' && proxy.count(path) <= 2 ? 'lose answer' : 'pass');
    await using g = await behind.grant('lost-twice');
    assert.equal(proxy.count('/acquire'), 0);
    assert.equal((await sessionsOf('lost-twice')).length, 1);
    assert.equal((await stateOf('lost-twice')).epoch, g.epoch);
    assert.equal((await grantsOf('lost-twice')).length, 1);
  });

  test('whose answer lacks the grant that was made is followed by an acquire that returns it', async () => {
    const unsigned: Fetch = async (url, init) => {
      const response = await fetch(url, init);
      if (!url.endsWith('/v1/sessions')) return response;
      return Response.json({ ...((await response.json()) as object), grant: null }, response);
    };
    await using other = connect({ endpoints, fetch: unsigned, ttl: '10m' });
    const g = await other.grant('unsigned');
    assert.equal((await stateOf('unsigned')).epoch, g.epoch);
    assert.equal((await grantsOf('unsigned')).length, 1);
  });

  for (const ending of ['AbortError', 'Unavailable']) {
    test(`in doubt that ends with ${ending} is given back, and a late copy takes nothing`, async () => {
      const cancel = new AbortController();
      let copy: RequestInit | undefined;
      let isCutOff = true;
      const losing: Fetch = async (url, init) => {
        const response = await fetch(url, init);
        if (!isCutOff || !url.endsWith('/v1/sessions')) return response;
        copy = { method: init.method, body: init.body };
        if (ending === 'AbortError') cancel.abort();
        throw new Error('the answer is lost');
      };
      await using other = connect({ endpoints, fetch: losing, holder: ending, ttl: '10m', deadline: '4s' });
      await assert.rejects(other.grant(ending, { signal: cancel.signal }), { name: ending });
      assert.equal((await stateOf(ending)).held, true);
      isCutOff = false;
      // The next acquire must succeed, although the unanswered open left a grant that the client never received.
      await other.withGrant(ending, () => undefined);
      await until(async () => (await sessionsOf(ending)).length === 0);
      assert.ok((await fetch(`http://${endpoints.join()}/v1/sessions`, copy)).ok);
      assert.equal((await stateOf(ending)).held, false);
      assert.equal((await grantsOf(ending)).length, 2);
    });
  }

  for (const ending of ['refused', 'unanswered']) {
    test(`whose late answer has named the session is closed, though its repeats are ${ending}`, async () => {
      const ttlMs = 4000;
      let opens = 0;
      let closes = 0;
      let hasNamed = false;
      let isInDoubt = false;
      let isClosed = false;
      const failing: Fetch = async (url, init) => {
        const isOpen = url.endsWith('/v1/sessions');
        if (isOpen && isInDoubt && ending === 'refused') return new Response(null, { status: 401 });
        // Fail the request that closes the session six times. A call whose deadline had already passed would give
        // up sooner.
        if (init.method === 'DELETE' && ++closes <= 6) return new Response(null, { status: 502 });
        const isFirst = isOpen && ++opens === 1;
        const isRepeat = hasNamed;
        const response = await fetch(url, init);
        isClosed ||= init.method === 'DELETE' && response.ok;
        if (!isOpen) return response;
        if (!isFirst) {
          isInDoubt ||= isRepeat;
          throw new Error('the answer is lost');
        }
        // The client repeats an open whose answer has taken half of the TTL.
        await sleep(ttlMs / 2);
        hasNamed = true;
        return response;
      };
      await using other = connect({ endpoints, fetch: failing, ttl: ttlMs, deadline: '6s' });
      const expected = ending === 'refused' ? { reason: 'UNAUTHENTICATED' } : { name: 'Unavailable' };
      await assert.rejects(other.grant(`late/${ending}`), expected);
      await until(() => isClosed);
      assert.equal((await stateOf(`late/${ending}`)).held, false);
      assert.equal((await grantsOf(`late/${ending}`)).length, 1);
    });
  }

  test('that is refused is not sent again', async () => {
    await client.withGrant('refused', { task: 'refused', attempt: 2 }, () => undefined);
    let isRefused = false;
    const later: string[] = [];
    const watching: Fetch = async (url, init) => {
      if (isRefused) later.push(url);
      const response = await fetch(url, init);
      isRefused ||= !response.ok;
      return response;
    };
    const other = connect({ endpoints, fetch: watching });
    await assert.rejects(other.grant('refused', { task: 'refused', attempt: 1 }), { name: 'AttemptReplaced' });
    await other.close();
    assert.deepEqual(later, []);
  });
});
