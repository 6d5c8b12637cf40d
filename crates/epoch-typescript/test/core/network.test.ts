import assert from 'node:assert/strict';
import { copyFileSync } from 'node:fs';
import { syncBuiltinESMExports } from 'node:module';
import { join } from 'node:path';
import { describe, test } from 'node:test';
import tls from 'node:tls';
import { connect, type Fetch } from 'epochd';
import { IS_LONG, Nodes, run, until } from '../support/cluster.js';
import { Proxy } from '../support/proxy.js';
import { client, endpoints, launch, lossOf, nodes, program, proxied, queued, sessionsOf, stateOf } from './stage.js';
import { epochsOf, event, line, standIns } from './stand-ins.js';

describe('a client', { concurrency: true }, () => {
  test('repeats a call whose answer is lost, with one effect', async (t) => {
    const { proxy, behind } = await proxied(t, { holder: 'repeats' });
    proxy.rule = (path) => (['lose answer', 502] as const)[proxy.count(path) - 1] ?? 'pass';
    await behind.withGrant('repeated', async (g) => {
      assert.equal((await sessionsOf('repeats')).length, 1);
      assert.equal((await stateOf('repeated')).epoch, g.epoch);
      assert.equal((await g.putRecord('a', { expectedRevision: 0 })).replayed, true);
    });
    assert.deepEqual(await sessionsOf('repeats'), []);
  });

  test('keeps its place in the queue when its wait is cut or repeated', async (t) => {
    const { proxy, behind } = await proxied(t);
    const held = await client.grant('queue');
    const first = behind.withGrant('queue', { wait: '1h' }, ({ epoch }) => epoch);
    await queued('queue', 1);
    const second = client.withGrant('queue', { wait: '1h' }, ({ epoch }) => epoch);
    await queued('queue', 2);
    proxy.cut();
    await until(() => proxy.count('/acquire') >= (IS_LONG ? 8 : 3));
    await held.release();
    assert.ok((await first) < (await second));
  });

  test('queues again when it has lost its place', { skip: !IS_LONG }, async (t) => {
    const { proxy, behind } = await proxied(t);
    const held = await client.grant('requeue');
    const waiting = behind.withGrant('requeue', { wait: '1h' }, ({ epoch }) => epoch);
    await queued('requeue', 1);
    proxy.rule = () => 502;
    proxy.cut();
    await queued('requeue', 0);
    proxy.rule = () => 'pass';
    await queued('requeue', 1);
    await held.release();
    assert.ok((await waiting) > held.epoch);
  });

  for (const wait of ['forever', '1h']) {
    test(`queues again after a pause past its TTL, with wait: '${wait}'`, async (t) => {
      const leader = await client.grant(wait);
      const { child, ended } = launch(t, [program('standby'), wait, wait]);
      await queued(wait, 1);
      child.kill('SIGSTOP');
      await queued(wait, 0);
      child.kill('SIGCONT');
      await queued(wait, 1);
      await leader.release();
      assert.deepEqual((await ended).lines, [`leads ${wait}`]);
    });
  }

  test('passes a frozen node and a web server, and names each when nothing else is left', async (t) => {
    const [frozen, web] = await Promise.all([Proxy.start(t), Proxy.start(t)]);
    frozen.rule = () => 'hang';
    web.rule = () => 200;
    const broken = [web.endpoint, frozen.endpoint];
    const failure = { name: 'Unavailable', retryable: true, message: /web server answered 200.*no answer in time/ };
    await Promise.all([
      connect({ endpoints: [...broken, ...endpoints] }).withGrant('passed', () => undefined),
      assert.rejects(connect({ endpoints: broken, deadline: '6s' }).grant('a'), failure),
    ]);
  });

  test('keeps a grant when a load balancer picks a frozen node for it four times in a row', async (t) => {
    const { proxy, behind } = await proxied(t, { ttl: '10s' });
    const g = await behind.grant('unlucky');
    await until(() => proxy.count('/keepalive'));
    const alone = proxy.requests.splice(0).find(({ url }) => url?.endsWith('/keepalive'))?.url ?? '';
    // The grant's keepalive may share its request with the other grant's.
    const isUnlucky = (path: string) => path === alone || path === '/v1/keepalives';
    const unluckyCount = () => proxy.count(alone) + proxy.count('/keepalives');
    const totalCount = () => proxy.count('/keepalive') + proxy.count('/keepalives');
    proxy.rule = (path) => (isUnlucky(path) && unluckyCount() <= 4 ? 'hang' : 'pass');
    // The keepalives of other grants are answered all the while.
    await until(async () => {
      await behind.withGrant('lucky', () => {
        const count = totalCount();
        return until(() => totalCount() > count);
      });
      return g.lost || unluckyCount() > 4;
    });
    assert.equal(g.lost, false);
    await behind.close();
  });

  test('takes an answer that comes after the time-out of its try', async (t) => {
    const { proxy, behind } = await proxied(t);
    await behind.getRecord('slow');
    proxy.delayMs = 2500;
    assert.equal((await behind.getRecord('slow')).revision, 0);
  });

  for (const action of ['hang', 'lose answer'] as const) {
    test(`tries only one of many dead connections (${action})`, async (t) => {
      const { proxy, behind } = await proxied(t);
      await Promise.all(Array.from({ length: 5 }, () => behind.getRecord('before')));
      const dead = new Set<unknown>(proxy.requests.splice(0).map(({ socket }) => socket));
      proxy.rule = () => (dead.has(proxy.requests.at(-1)?.socket) ? action : 'pass');
      await behind.getRecord('after');
      // Ignore late retries of the first calls. If those calls were slow, a retry may have reached the proxy
      // after they had returned.
      const tries = proxy.requests.filter(({ url }) => !url?.endsWith('=before'));
      assert.ok(tries.filter(({ socket }) => dead.has(socket)).length <= 1);
    });
  }

  test('over TLS', async (t) => {
    const secure = await Nodes.start(1, ['--dev-certs']);
    t.after(() => secure.stop());
    const path = (name: string) => join(secure.folder, `${name}.pem`);
    const options = { endpoints: secure.endpoints, ca: path('client-ca'), ttl: '10m' };

    await t.test('parses its CAs once for all connections', async () => {
      const { mock } = t.mock.method(tls, 'createSecureContext');
      syncBuiltinESMExports();
      await Promise.all(Array.from({ length: 5 }, () => connect(options).getRecord('a')));
      assert.equal(mock.callCount(), 1);
    });

    await t.test('keeps a new grant alive while its key does not match its certificate', async () => {
      const renewing = connect({ ...options, cert: path('operator'), key: path('operator-key') });
      const held = await renewing.grant('renewing');
      copyFileSync(path('peer-ca-key'), path('operator-key'));
      // This wait outlasts the interval at which the client rereads its credential files.
      await assert.rejects(renewing.grant('renewing', { wait: 300 }), { name: 'ScopeHeld' });
      await held.release();
      const g = await renewing.grant('renewing');
      await secure.epochctl('revoke', 'renewing');
      assert.equal((await lossOf(g)).reason, 'EPOCH_SUPERSEDED');
      await renewing.close();
    });

    await t.test('trusts an intermediate CA, and ignores the CN', { skip: !IS_LONG }, async () => {
      const issue = (name: string, ca: string, subject: string) =>
        run('openssl', [
          ...'req -x509 -newkey ed25519 -nodes -addext subjectAltName=IP:127.0.0.1'.split(' '),
          ...['-subj', subject, '-CA', path(ca), '-CAkey', path(`${ca}-key`)],
          ...['-out', path(name), '-keyout', path(`${name}-key`)],
        ]);
      await issue('middle', 'client-ca', '/CN=middle');
      await issue('node1/tls/server', 'middle', '/CN=localhost');
      const read = (at: string) => connect({ endpoints: at, ca: path('middle'), deadline: '2s' }).getRecord('a');
      await until(() => read(secure.endpoints.join()));
      await assert.rejects(read(secure.endpoints.join().replace('127.0.0.1', 'localhost')), /subjectAltName/);
    });
  });

  test('that is cut off knows of its loss before a successor has the scope', async (t) => {
    const { proxy, behind } = await proxied(t, { ttl: '6s' });
    const g = await behind.grant('cut off');
    proxy.rule = () => 'hang';
    proxy.cut();
    await client.grant('cut off', { wait: '1m' });
    assert.throws(() => g.check(), { name: 'GrantLost', reason: 'SESSION_EXPIRED', message: /no keepalive/ });
  });

  test('that watches leaves a silent node, and takes no event twice from a lagging one', async () => {
    const watch = await standIns(
      () => [line(8), line(10, event(9), event(10)), 'silence'],
      () => [line(9, event(9)), line(11, event(10), event(11))],
    ).watch();
    assert.deepEqual(await epochsOf(watch, 3), [9, 10, 11]);
  });

  test('that watches throws in an outage, and goes on without a gap in the next loop', async () => {
    let isBack = false;
    const watch = await standIns((after) => {
      if (after === null) return [line(1)];
      return isBack && after === '1.0' ? [line(2, event(2))] : undefined;
    }).watch();
    await assert.rejects(epochsOf(watch, 1), { name: 'Unavailable' });
    isBack = true;
    assert.deepEqual(await epochsOf(watch, 1), [2]);
  });

  test('learns of a revoke between two streams', async (t) => {
    const { proxy, behind } = await proxied(t);
    const g = await behind.grant('between');
    await until(() => proxy.count('/keepalive'));
    proxy.rule = () => 503;
    proxy.cut();
    await nodes.epochctl('revoke', 'between');
    proxy.rule = () => 'pass';
    assert.equal((await lossOf(g)).reason, 'EPOCH_SUPERSEDED');
    await g.release();
  });

  test('learns of a revoke behind a proxy that refuses the stream', async (t) => {
    const { proxy, behind } = await proxied(t, { ttl: '10s' });
    proxy.rule = (path) => (path.endsWith('/losses') ? 404 : 'pass');
    const g = await behind.grant('streamless');
    await nodes.epochctl('revoke', 'streamless');
    assert.equal((await lossOf(g)).reason, 'EPOCH_SUPERSEDED');
    await g.release();
  });

  test("follows the leader's address, but never to another cluster", async (t) => {
    const other = await Nodes.start();
    t.after(() => other.stop());
    const [stranger, leader] = await Promise.all([Proxy.start(t, other.endpoints[0]), Proxy.start(t, endpoints[0])]);
    const { proxy, behind } = await proxied(t);
    proxy.leader = stranger.endpoint;
    for (let count = 0; count < 20; count++) await behind.getRecord('a');
    assert.deepEqual(new Set(stranger.requests.map(({ url }) => url)), new Set(['/livez']));
    proxy.leader = leader.endpoint;
    await until(() => behind.getRecord('a').then(() => leader.count('scope=a')));
    proxy.target = leader.target = stranger.target;
    await assert.rejects(behind.grant('a'), { name: 'Unavailable', reason: 'WRONG_CLUSTER' });
    assert.deepEqual((await other.get('/v1/sessions')).sessions, []);
  });

  test('says what to do about a port that its fetch blocks', async () => {
    await using blocked = connect({ endpoints: '127.0.0.1:10080', fetch, deadline: '2s' });
    await assert.rejects(blocked.getRecord('a'), { name: 'Unavailable', message: /fetch never connects to that port/ });
  });

  for (const keepalive of [undefined, 'thread'] as const) {
    test(`with its own fetch ${keepalive ? 'can ask for the thread' : 'sends nothing around it'}`, async (t) => {
      const marking: Fetch = (url, init) => fetch(url, { ...init, headers: { ...init.headers, mark: '1' } });
      const { proxy, behind } = await proxied(t, { fetch: marking, keepalive });
      proxy.leader = keepalive ? '' : proxy.target;
      const g = await behind.grant(t.name);
      await until(() => proxy.count('/keepalive'));
      await nodes.epochctl('revoke', t.name);
      await lossOf(g);
      await g.release();
      const unmarked = proxy.requests.filter(({ headers }) => !headers.mark);
      assert.equal(unmarked.length > 0, keepalive === 'thread');
    });
  }
});
