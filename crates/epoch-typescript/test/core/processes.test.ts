// Tests worker processes that block, pause, are bundled, and exit. Set EPOCHD_TEST_RUNTIME to use Bun or Deno.

import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { copyFileSync, renameSync, rmSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { describe, test, type TestContext } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { connect } from 'epochd';
import { build, type BuildOptions } from 'esbuild';
import { Gate } from '../../src/transport/gate.js';
import { IS_LONG, Nodes, until } from '../support/cluster.js';
import { Proxy } from '../support/proxy.js';
import { client, endpoints, launch, lossOf, nodes, program, RUNTIME, stateOf } from './stage.js';

const TTL_MS = 5000;
const BLOCK_MS = IS_LONG ? 30_000 : 6500;
/** Limits concurrent starts, because a dozen runtimes that start at once would starve the node of CPU. */
const starting = new Gate(2);
const HELD = { code: 0, lines: ['blocked', 'held'], errors: '' };
const LOST = { code: 0, lines: ['blocked', 'lost', 'GrantLost'], errors: '' };
const ONLY_NODE = { skip: !RUNTIME[0]?.endsWith('node') };

async function blocked(t: TestContext, options = {}, { file = program('blocks'), env = nodes.env } = {}) {
  const scope = randomUUID();
  const worker = await starting.pass(async () => {
    const started = launch(t, [file, scope, scope, JSON.stringify({ ttl: TTL_MS, ...options })], env);
    await started.said('blocked');
    return started;
  });
  const resume = () => {
    writeFileSync(scope, '');
    worker.child.kill('SIGCONT');
    return worker.ended;
  };
  return { scope, resume, child: worker.child };
}

async function keepsItsGrant(t: TestContext, file?: string): Promise<void> {
  const { scope, resume } = await blocked(t, {}, { file });
  await assert.rejects(client.grant(scope, { wait: BLOCK_MS }), { reason: 'WAIT_EXPIRED' });
  assert.deepEqual(await resume(), HELD);
  assert.equal((await stateOf(scope)).held, false);
}

describe(`an event loop that is blocked for ${BLOCK_MS} ms at a TTL of ${TTL_MS} ms`, { concurrency: true }, () => {
  test('keeps its grant', (t) => keepsItsGrant(t));

  const bundles: Record<string, BuildOptions> = {
    'minified.mjs': { format: 'esm', minify: true, keepNames: true },
    'es2016.cjs': { format: 'cjs', minify: true, target: 'es2016' },
  };
  for (const [name, options] of Object.entries(bundles)) {
    test(`keeps it when esbuild has made ${name}`, async (t) => {
      const outfile = join(nodes.folder, name);
      const built = await build({
        entryPoints: [program('blocks')],
        bundle: true,
        platform: 'node',
        outfile,
        ...options,
      });
      assert.deepEqual(built.warnings, []);
      await keepsItsGrant(t, outfile);
    });
  }

  test('keeps it when webpack has bundled it', { skip: !IS_LONG }, async (t) => {
    const { default: webpack } = await import('webpack');
    const output = { path: nodes.folder, filename: 'webpack.cjs' };
    const problems = await new Promise((resolve) => {
      webpack({ mode: 'production', target: 'node', entry: program('blocks'), output }, (error, stats) => {
        resolve(error ?? stats?.compilation.errors.concat(stats.compilation.warnings).join());
      });
    });
    assert.equal(problems, '');
    await keepsItsGrant(t, join(output.path, output.filename));
  });

  test('loses it with timers, and knows before it yields', async (t) => {
    const { scope, resume } = await blocked(t, { keepalive: 'timers' });
    await client.grant(scope, { wait: '1m' });
    assert.deepEqual(await resume(), LOST);
  });

  test('loses it by a long SIGSTOP, and knows before it yields', async (t) => {
    const { scope, resume, child } = await blocked(t);
    child.kill('SIGSTOP');
    await client.grant(scope, { wait: '1m' });
    assert.deepEqual(await resume(), LOST);
  });

  test('keeps it through a SIGSTOP within the TTL', async (t) => {
    const { scope, resume, child } = await blocked(t, { ttl: '1m' });
    child.kill('SIGSTOP');
    await assert.rejects(client.grant(scope, { wait: '1s' }), { reason: 'WAIT_EXPIRED' });
    assert.deepEqual(await resume(), HELD);
  });

  test('knows of a revoke before it yields', async (t) => {
    const proxy = await Proxy.start(t, endpoints[0]);
    const { scope, resume } = await blocked(t, { ttl: '10m', endpoints: proxy.endpoint });
    await until(() => proxy.count('/keepalive'));
    await nodes.epochctl('revoke', scope);
    await until(() => proxy.requests.findLast(({ url }) => url?.endsWith('/losses'))?.socket.destroyed);
    assert.deepEqual(await resume(), LOST);
  });

  test('keeps it over TLS, with a client certificate or a token that is rotated', async (t) => {
    const secure = await Nodes.start(1, ['--dev-certs']);
    t.after(() => secure.stop());
    const path = (name: string) => join(secure.folder, name);
    const permission = (...args: string[]) => secure.epochctl('permission', ...args);
    const env = { ...secure.env, EPOCHCTL_TOKEN_FILE: path('token') };
    Object.assign(secure.env, { EPOCHCTL_CERT: path('operator.pem'), EPOCHCTL_KEY: path('operator-key.pem') });
    const files = { ca: path('client-ca.pem'), cert: path('operator.pem'), key: path('operator-key.pem') };
    const early = connect({ endpoints: secure.endpoints, ...files });
    const holder = () => early.withGrant('early', (g) => g.holder);
    const plain = await holder();
    await permission('grant', 'epochd-user:operator', '--all', '--verbs=operate,acquire');
    assert.equal(await holder(), `epochd-user:operator/${plain}`);
    await early.close();
    await permission('grant', 'team', '--all', '--verbs=acquire');
    for (const label of ['token', 'next'])
      await permission('token', 'add', 'team', '--label', label, '--out', path(label));
    copyFileSync(path('token'), path('stale'));

    copyFileSync(path('peer-ca.pem'), path('ca.pem'));
    const options = { endpoints: secure.endpoints, ca: path('ca.pem'), holder: 'team/2', deadline: '4s' };
    const stale = connect({ ...options, tokenFile: path('stale'), ttl: TTL_MS });
    const [, ...workers] = await Promise.all([
      assert.rejects(stale.grant('a'), { name: 'Unavailable', message: /certificate.*options ca/ }),
      blocked(t, { holder: 'epochd-user:operator' }, { env: secure.env }),
      blocked(t, {}, { env }),
    ]);
    copyFileSync(path('client-ca.pem'), path('ca.pem'));
    await assert.rejects(connect(options).grant('a'), { name: 'Denied', reason: 'UNAUTHENTICATED' });
    rmSync(path('stale'));
    const denied = await stale.grant('a');

    renameSync(path('next'), path('token'));
    await permission('token', 'remove', 'team', 'token');
    await sleep(BLOCK_MS);
    assert.match((await lossOf(denied)).message, /keepalives were denied/);
    await stale.close();
    for (const { resume } of workers) assert.deepEqual(await resume(), HELD);
  });
});

describe('a process', { concurrency: true }, () => {
  const codes = { forgets: 0, 'forgets, on timers': 0, exits: 3, 'exits while closing': 3, throws: 1 };
  for (const [way, code] of Object.entries({ ...codes, 'forgets a watch': 0 })) {
    // Deno emits no `exit` event after an uncaught error.
    const skip = way === 'throws' && RUNTIME[0]?.endsWith('deno');
    test(`that ${way} ends, and gives its scope back`, { skip }, async (t) => {
      assert.equal((await launch(t, [program('ends'), way]).ended).code, code);
      assert.equal((await stateOf(way)).held, false);
    });
  }

  test('that exits does not skip its lock delay', async (t) => {
    await launch(t, [program('ends'), 'exits with a lock delay']).ended;
    assert.equal((await stateOf('exits with a lock delay')).held, true);
  });

  for (const way of ['awaits the signal', 'has no threads', 'loses its thread']) {
    test(`that ${way} runs until the revoke`, way.includes('thread') ? ONLY_NODE : {}, async (t) => {
      const { child, said, ended } = launch(t, [program('ends'), way]);
      await said('holds');
      if (way === 'loses its thread') child.kill('SIGUSR2');
      await assert.rejects(client.grant(way, { wait: '500ms' }), { reason: 'WAIT_EXPIRED' });
      await nodes.epochctl('revoke', way);
      const { code, lines, errors } = await ended;
      assert.deepEqual([code, lines], [0, ['holds', 'GrantLost']]);
      assert.match(errors, way.includes('thread') ? /keepalive thread does not run/ : /^$/);
    });
  }

  test("runs the manual's example", async (t) => {
    assert.deepEqual(await launch(t, [program('manual')]).ended, { code: 0, lines: [], errors: '' });
    assert.equal((await client.getRecord('sites/acme')).text, '3');
  });
});
