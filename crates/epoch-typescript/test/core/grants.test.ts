import assert from 'node:assert/strict';
import { createHash } from 'node:crypto';
import { getEventListeners } from 'node:events';
import { cpSync } from 'node:fs';
import { resolve } from 'node:path';
import { describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { inspect } from 'node:util';
import { connect, currentGrant, type Grant, GrantLost, ScopeHeld } from 'epochd';
import { calculateJwkThumbprint, decodeJwt, decodeProtectedHeader, EmbeddedJWK, jwtVerify } from 'jose';
import { leaseOf } from '../../src/blocks.js';
import { RAISE_BARRIER } from '../../src/lease.js';
import { Nodes, until } from '../support/cluster.js';
import { client, endpoints, lossOf, nodes, queued, sessionsOf, stateOf } from './stage.js';

async function revoke(g: Grant): Promise<void> {
  await nodes.epochctl('revoke', g.scope);
  await lossOf(g);
}

test('a revoke aborts the signal at once, at a TTL of 10 minutes', async (t) => {
  for (const ageMs of [0, 300]) {
    const g = await client.grant('revoked');
    await sleep(ageMs);
    const start = performance.now();
    const revoking = fetch(`http://${endpoints.join()}/v1/revoke`, { method: 'POST', body: '{"scope":"revoked"}' });
    assert.equal((await lossOf(g)).reason, 'EPOCH_SUPERSEDED');
    t.diagnostic(`revoked ${ageMs} ms after the grant: aborted in ${(performance.now() - start).toFixed(0)} ms`);
    await revoking;
  }
});

test("a test's fake timers lose no grant and hold up no call", async (t) => {
  t.mock.timers.enable();
  await client.withGrant('faked', async (g) => {
    t.mock.timers.tick(Date.UTC(2100));
    await assert.rejects(client.grant('faked', { wait: '50ms' }), ScopeHeld);
    await g.putRecord('');
  });
});

test('a blocked event loop fails no call that is under way', async () => {
  const block = () => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 2100);
  setImmediate(block);
  await connect({ endpoints, ttl: '2s', deadline: '2s' }).withGrant('held up', () => undefined);
});

describe('grants', { concurrency: true }, () => {
  test('blocks of one client exclude each other, and get rising epochs', async () => {
    const events: number[] = [];
    const work = async ({ epoch }: Grant) => {
      events.push(epoch);
      await sleep(1);
      events.push(currentGrant().epoch);
    };
    await Promise.all(Array.from({ length: 20 }, () => client.withGrant('turns', { wait: '1m' }, work)));
    assert.deepEqual(events, events.toSorted());
    assert.equal(new Set(events).size, 20);
  });

  test('the current grant is that of the innermost block, and of no other code', async () => {
    await using outer = await client.grant('outer');
    assert.throws(currentGrant, /grant\.run\(\)/);
    await outer.run(() =>
      client.withGrant('inner', async (inner) => {
        assert.equal(currentGrant(), inner);
        assert.equal(currentGrant('outer'), outer);
        await assert.rejects(client.grant('outer'), { reason: 'SCOPE_HELD', message: /block that this call is in/ });
      }),
    );
    assert.throws(currentGrant, { name: 'UsageError' });
  });

  const blocks: Record<string, (g: Grant) => unknown> = {
    'ignores it': () => undefined,
    checks: (g) => g.check(),
    writes: (g) => g.putRecord('late'),
    'is aborted': ({ signal }) => sleep(60_000, undefined, { signal }),
  };
  for (const [name, rest] of Object.entries(blocks)) {
    test(`a loss ends a block that ${name} with GrantLost`, async () => {
      const isLoss = (error: unknown) => error instanceof GrantLost && error.reason === 'EPOCH_SUPERSEDED';
      const work = (g: Grant) => revoke(g).then(() => rest(g));
      await assert.rejects(client.withGrant(name, work), isLoss);
      await assert.rejects(async () => {
        await using g = await client.grant(name);
        await work(g);
      }, isLoss);
    });
  }

  test("a block's own error comes before the loss, and an early release is none", async () => {
    const fails = (g: Grant) => revoke(g).then(() => Promise.reject(new RangeError()));
    await assert.rejects(client.withGrant('own', fails), RangeError);
    await client.withGrant('own', (g) => g.release());
    void (await client.grant('own')).release();
    await client.grant('own');
  });

  test('a wait that is cancelled at any moment leaves nothing', async () => {
    await using held = await client.grant('cancelled');
    const other = connect({ endpoints, holder: 'cancels', ttl: '10m' });
    for (const moment of [() => sleep(0), () => sleep(5), () => sleep(20), () => queued('cancelled', 1)]) {
      const cancel = new AbortController();
      const waiting = other.grant('cancelled', { wait: '1h', signal: cancel.signal });
      await moment();
      cancel.abort(new RangeError());
      await assert.rejects(waiting, RangeError);
    }
    await other.close();
    assert.deepEqual(await sessionsOf('cancels'), []);
  });

  test("a client's close ends its waits and its blocks", async () => {
    const other = connect({ endpoints, holder: 'closes', ttl: '10m' });
    const block = other.withGrant('closed', async () => {
      const waiting = assert.rejects(other.grant('closed', { wait: '1h' }), /closed during the wait/);
      await queued('closed', 1);
      await Promise.all([other.close(), waiting]);
    });
    await assert.rejects(block, { name: 'GrantLost', message: /client was closed/ });
    await assert.rejects(other.grant('closed'), /client is closed/);
    assert.deepEqual(await sessionsOf('closes'), []);
  });

  test('an open transaction keeps the scope, and a failed barrier does not', async () => {
    let commit = (): void => undefined;
    await client.withGrant('kept', (g) => leaseOf(g).keepFor(new Promise<void>((end) => (commit = end))));
    await assert.rejects(client.grant('kept'), /kept for an open transaction/);
    commit();
    const barriers = [{ [RAISE_BARRIER]: () => Promise.reject(new RangeError()) }];
    await assert.rejects(client.grant('kept', { barriers }), RangeError);
    assert.equal((await stateOf('kept')).held, false);
  });

  test('a stall limit ends a grant without progress, but neither a wait nor one with progress', async (t) => {
    const options = { ttl: '5s', stallLimit: '1s' };
    await using busy = await client.grant('busy', options);
    const timer = setInterval(() => busy.progress(), 100);
    t.after(() => clearInterval(timer));
    const waiting = assert.rejects(client.grant('busy', { ...options, wait: '9s' }), { reason: 'WAIT_EXPIRED' });
    const stuck = await client.grant('stuck', { ...options, lockDelay: '10m' });
    assert.match((await lossOf(stuck)).message, /stall limit/);
    await until(async () => (await stateOf('stuck')).delayed);
    await assert.rejects(client.grant('stuck'), { name: 'ScopeHeld', message: /lock delay/ });
    await waiting;
  });

  test('grants that were acquired together stall together', async () => {
    const [one, other] = await client.grantAll(['stall/0', 'stall/1'], { ttl: '5s', stallLimit: '1s' });
    other.progress();
    await Promise.all([lossOf(one), lossOf(other)]);
  });

  test('a record outlives its writer, with its revision and its intent', async () => {
    const scope = 'a b+c&d=%2F#/é 😀';
    const first = await client.withGrant(scope, (g) => g.putRecord('\ufeffé', { intent: 'i', expectedRevision: 0 }));
    await using g = await client.grant(scope, { metadata: '"<é>' });
    assert.equal((await stateOf(scope)).metadata, '"<é>');
    assert.equal((await g.getRecord()).text, '\ufeffé');
    assert.deepEqual(await g.putRecord('\ufeffé', { intent: 'i' }), { ...first, replayed: true });
    await assert.rejects(g.putRecord('other', { intent: 'i' }), { name: 'IntentReused' });
    await assert.rejects(g.putRecord('', { expectedRevision: 0 }), { name: 'RevisionMismatch' });
    await assert.rejects(g.putRecord('x'.repeat(5000)), { name: 'UsageError' });
    for (const value of [Uint8Array.of(1, 255, 0).subarray(1), Uint8Array.of()]) {
      await g.putRecord(value);
      assert.deepEqual((await client.getRecord(scope)).value, value);
    }
    assert.equal((await g.deleteRecord()).deleted, true);
    assert.equal((await g.getRecord()).value, undefined);
  });

  test("a proof verifies with the key that the certificate names, and a challenge's answer is not kept", async () => {
    await using g = await client.grant('proved', { proof: true, audience: ['a', 'b'] });
    assert.deepEqual(decodeJwt(await leaseOf(g).answer('c')).aud, ['a', 'b', 'c']);
    const proof = leaseOf(g).proof('POST', 'http://gateway/a?b#c', g.certificate) ?? '';
    const { payload, protectedHeader } = await jwtVerify(proof, EmbeddedJWK, { typ: 'dpop+jwt', maxTokenAge: 60 });
    const { cnf, aud } = decodeJwt(g.certificate);
    assert.deepEqual([cnf, aud], [{ jkt: await calculateJwkThumbprint(protectedHeader.jwk ?? {}) }, ['a', 'b']]);
    const hash = createHash('sha256').update(g.certificate).digest('base64url');
    assert.deepEqual([payload.htm, payload.htu, payload.ath], ['POST', 'http://gateway/a', hash]);
  });

  test('a certificate is replaced when one of its keys is retired', async (t) => {
    const three = await Nodes.start(3, ['--key-max-age=1s']);
    t.after(() => three.stop());
    await using g = await connect({ endpoints: three.endpoints }).grant('a', { signatures: 2, ttl: '10m' });
    const keys = () => g.certificate.split(',').map((part) => decodeProtectedHeader(part).kid);
    const [, retired = ''] = keys();
    await three.epochctl('key', 'retire', '--', retired);
    await until(() => !keys().includes(retired));
    assert.equal(keys().length, 2);
    assert.ok((JSON.parse(await leaseOf(g).fetchChain()) as { bundles: string[] }).bundles.length > 1);
  });

  test('no way of printing shows a certificate, a token or a session id', async () => {
    const token = 'secret'.repeat(5);
    const quoting = (url: string, init: RequestInit) =>
      url.endsWith('record?scope=printed') ? Promise.reject(new Error(inspect(init))) : fetch(url, init);
    await using other = connect({ endpoints, fetch: quoting, deadline: '6s' });
    const withToken = connect({ endpoints, fetch: quoting, deadline: '6s', token });
    const g = await other.grant('printed');
    const failures = await Promise.allSettled([g.putRecord(''), withToken.getRecord('printed')]);
    await revoke(g);
    const all = [g, g.signal, g.signal.reason, other, withToken, failures];
    const printed = inspect(all, { depth: null, showHidden: true, getters: true }) + JSON.stringify(all);
    assert.match(printed, /session_id[^]*Bearer/);
    assert.doesNotMatch(printed, /eyJ|secret|[\da-f]{12}\.\d/);
  });

  test('two copies of the package share the current grant and the errors', async () => {
    cpSync('dist', 'copy', { recursive: true });
    const copy = (await import(resolve('copy/index.js'))) as typeof import('epochd');
    assert.notEqual(copy.ScopeHeld, ScopeHeld);
    await copy.connect({ endpoints }).withGrant('copied', async (g) => {
      assert.equal(currentGrant(), g);
      await assert.rejects(client.grant('copied'), copy.ScopeHeld);
    });
  });
});

test('one signal cancels many waits, and keeps none of their listeners', async () => {
  const shutdown = new AbortController();
  const { signal } = shutdown;
  await client.withGrant('shared-signal', { signal }, async (g) => {
    assert.equal(getEventListeners(signal, 'abort').length, 0);
    const waits = Array.from({ length: 12 }, () => client.grant(g.scope, { signal, wait: '1m' }));
    shutdown.abort();
    await Promise.all(waits.map((wait) => assert.rejects(wait, { name: 'AbortError' })));
    assert.equal(getEventListeners(signal, 'abort').length, 0);
  });
});

test('the refusal of a long token names the limit', async () => {
  await assert.rejects(connect({ endpoints, token: 'x'.repeat(8193) }).getRecord('x'), /8,192/);
});
