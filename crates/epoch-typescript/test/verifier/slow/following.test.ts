// Tests how the verifier follows bundles, with stand-ins for nodes that lag, fail or belong elsewhere.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import {
  existsSync,
  lstatSync,
  mkdtempSync,
  readFileSync,
  rmSync,
  statSync,
  symlinkSync,
  writeFileSync,
} from 'node:fs';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { json } from 'node:stream/consumers';
import { describe, test, type TestContext } from 'node:test';
import { NotForwarded, Refused, Verifier, type VerifierOptions } from 'epochd';
import { jwtPart } from '../../../src/certificates.js';
import { STATEMENT } from '../../../src/verifier/jws.js';
import { run, until } from '../../support/cluster.js';
import { warningsWith } from '../../support/warnings.js';
import { bundle, nowS, pinOf, quorumProof, RESTORED, ROOT, signed, token } from '../signing.js';

const NEXT_ROOT = 101;

/** Serves `bundles`, one on each page. Without bundles, it answers as a proxy does whose node is down. */
async function standIn(t: TestContext, ...bundles: string[]) {
  /** No page is sent before this has settled. */
  const ready: Promise<unknown> = Promise.resolve();
  const node = { bundles, statements: [] as string[], requests: 0, open: 0, endpoint: '', isFrozen: false, ready };
  /** Answers a challenge. Without it, the node has no such route, like one of version 0.2.0. */
  const prover = { prove: undefined as ((challenge: string) => string) | undefined, challenges: [] as string[] };
  const hooks: (() => void)[] = [];
  const numberOf = (text = '') => Number(jwtPart(text, 1).sequence);
  const server = createServer((request, response) => {
    const { url = '' } = request;
    if (url === '/v1/quorum') {
      void (json(request) as Promise<{ challenge: string }>).then(({ challenge }) => {
        prover.challenges.push(challenge);
        response.writeHead(prover.prove ? 200 : 404).end(JSON.stringify({ proof: prover.prove?.(challenge) }));
      });
      return;
    }
    node.requests++;
    node.open++;
    response.on('close', () => node.open--);
    const page = node.bundles.filter((text) => numberOf(text) > Number(url.split('=')[1])).slice(0, 1);
    const body = { bundles: page, statements: node.statements, sequence: numberOf(node.bundles.at(-1)) };
    hooks.shift()?.();
    if (node.bundles.length === 0) response.writeHead(502).end();
    else if (!node.isFrozen) void node.ready.then(() => response.end(JSON.stringify(body)));
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  t.after(() => server.close().closeAllConnections());
  node.endpoint = `127.0.0.1:${(server.address() as AddressInfo).port}`;
  /** Calls `hook` once, after the next answer is made and before it is sent. */
  const beforeAnswer = (hook: () => void) => hooks.push(hook);
  return Object.assign(node, { beforeAnswer, prover });
}

function following(t: TestContext, nodes: { endpoint: string }[], options: VerifierOptions = {}) {
  const verifier = new Verifier({ pin: pinOf(), endpoints: nodes.map(({ endpoint }) => endpoint), ...options });
  t.after(() => verifier.close());
  /** Resolves to the HTTP status that a resource would answer with. */
  return (presented: string) =>
    verifier.verify(presented, 'a').then(
      () => 200,
      (error: unknown) => (error instanceof Refused ? error.http.status : assert.fail(String(error))),
    );
}

function pathIn(t: TestContext): string {
  const folder = mkdtempSync(join(tmpdir(), 'epochd-trust-'));
  t.after(() => rmSync(folder, { recursive: true }));
  return join(folder, 'trust.json');
}

describe('a verifier', { concurrency: true }, () => {
  test('reads all pages, and skips nodes that are down, frozen or under another root', async (t) => {
    const frozen = Object.assign(await standIn(t, bundle({})), { isFrozen: true });
    const others = [await standIn(t), await standIn(t, bundle({ root: NEXT_ROOT, key: 9 })), frozen];
    const status = following(t, [...others, await standIn(t, bundle({}), bundle({ sequence: 2, key: 2 }))]);
    assert.deepEqual([await status(token(2)), await status(token(1))], [200, 401]);
  });

  test('does not begin with the retired key of a node that lags', async (t) => {
    const current = () => standIn(t, bundle({}), bundle({ sequence: 2, key: 2 }));
    const status = following(t, [await standIn(t, bundle({})), await current(), await current()]);
    assert.equal(await status(token(1)), 401);
  });

  test('does not take the answer of a minority for current, even if it is the first bundle', async (t) => {
    const first = bundle({});
    for (const atStart of [[first], []]) {
      const [lagging, waking, down] = [await standIn(t, ...atStart), await standIn(t), await standIn(t)];
      const status = following(t, [lagging, waking, down]);
      if (atStart.length === 0) assert.equal(await status(token(1)), 503);
      const { requests } = Object.assign(lagging, { bundles: [first] });
      await until(() => lagging.requests > requests + 1);
      const verdict = status(token(1));
      await until(() => lagging.requests > requests + 2);
      waking.bundles = [first, bundle({ sequence: 2, key: 2 })];
      assert.equal(await verdict, 401);
    }
  });

  test('takes a proof of a quorum in place of the answers of dead endpoints', async (t) => {
    const node = await standIn(t, bundle({}));
    node.prover.prove = (challenge) => quorumProof(1, challenge);
    assert.equal(await following(t, [node, await standIn(t), await standIn(t)])(token(1)), 200);
    // Without the proof, it would have fetched again and again until the cluster counted as down.
    assert.deepEqual([node.requests, node.prover.challenges.length], [1, 1]);
  });

  test('asks all nodes at once after its start, and counts one that a faster node has overtaken', async (t) => {
    const first = bundle({});
    const silent = Object.assign(await standIn(t, first), { isFrozen: true });
    const [current, lagging] = [await standIn(t, first, bundle({ sequence: 2, key: 2 })), await standIn(t, first)];
    // The lagging node answers last, and only while the request to the silent node is open.
    lagging.ready = until(() => current.requests >= 2 && silent.open > 0);
    assert.equal(await following(t, [lagging, silent, current])(token(2)), 200);
    await lagging.ready;
    assert.equal(warningsWith(`${lagging.endpoint} are refused`), 0);
    assert.equal(silent.requests, 1);
  });

  test('fetches at once for an unknown key, and not again for each made-up one', async (t) => {
    const [lagging, node] = [await standIn(t, bundle({})), await standIn(t, bundle({}))];
    const status = following(t, [node, lagging]);
    assert.equal(await status(token(1)), 200);
    node.bundles.push(bundle({ sequence: 2, key: 2 }));
    assert.deepEqual(await Promise.all([status(token(2)), status(token(2))]), [200, 200]);
    for (let key = 10; key < 60; key++) assert.equal(await status(token(key)), 401);
    assert.ok(node.requests + lagging.requests < 50);
  });

  test('learns of a retired key by itself, and keeps that bundle through a rollback and an outage', async (t) => {
    const first = bundle({ maxAge: 1 });
    const node = await standIn(t, first);
    const status = following(t, [node]);
    assert.equal(await status(token(1)), 200);
    node.bundles.push(bundle({ sequence: 2, key: 2, maxAge: 1 }));
    await until(async () => (await status(token(1))) === 401);
    for (const bundles of [[first], [first, bundle({ sequence: 2, key: 1 })], []]) {
      const { requests } = Object.assign(node, { bundles });
      await until(() => node.requests > requests + 6);
      assert.deepEqual([await status(token(1)), await status(token(2))], [401, 200]);
    }
    assert.equal(warningsWith(`${node.endpoint} are refused: there are two different bundles`), 1);
  });

  test('answers 503 without a valid bundle, and recovers', async (t) => {
    const node = await standIn(t);
    using verifier = new Verifier({ pin: pinOf(), endpoints: node.endpoint });
    const error = await verifier.verify(token(1), 'a').catch((thrown: unknown) => thrown);
    assert.ok(error instanceof Refused && error instanceof NotForwarded && error.retryable);
    assert.deepEqual([error.http.status, error.reason, error.http.headers['retry-after']], [503, 'NOT_FORWARDED', '1']);
    await until(() => warningsWith(`refuses every write: http://${node.endpoint} (it answered 502`));

    node.bundles = [bundle({ iat: nowS() - 2 * 86_400, maxAge: 1 })];
    const status = following(t, [node]);
    assert.equal(await status(token(1)), 503);
    node.bundles.push(bundle({ sequence: 2 }));
    await until(async () => (await status(token(1))) === 200);
  });

  test("follows the operator's statement", async (t) => {
    const node = await standIn(t, bundle({ maxAge: 1 }));
    const status = following(t, [node]);
    const ahead = token(1, (Date.now() + 2 * 86_400_000) * 1024);
    assert.equal(await status(ahead), 401);
    const statement = { kind: 'max_future', seconds: 3 * 86_400 };
    node.statements = ['damaged', signed(STATEMENT, 100, { iat: nowS(), exp: nowS() + 600, jti: 'j', statement })];
    await until(async () => (await status(ahead)) === 200);
  });

  test('does not roll back across a restart with a trust file, which may be a link', async (t) => {
    const trustFile = pathIn(t);
    symlinkSync('real', trustFile);
    const node = await standIn(t, bundle({}), bundle({ sequence: 2, key: 2 }));
    assert.equal(await following(t, [node], { trustFile })(token(2)), 200);
    assert.ok(lstatSync(trustFile).isSymbolicLink());
    assert.equal(statSync(trustFile).mode & 0o777, 0o600);
    const restarted = following(t, [await standIn(t, bundle({}))], { trustFile });
    assert.deepEqual([await restarted(token(1)), await restarted(token(2))], [401, 200]);

    const stored = readFileSync(trustFile, 'utf8');
    for (const content of ['', stored.replace(/\.\w/g, '.A'), stored.replace('0a:', '0b:')]) {
      writeFileSync(trustFile, content);
      assert.throws(() => following(t, [node], { trustFile }), /UsageError: the trust file .* restore the file/);
    }
    assert.throws(() => following(t, [node], { trustFile: `${trustFile}-none/a` }), /folder that this user can write/);
  });

  test('goes on to a listed root key, and answers 503 after an unlisted one, also after a restart', async (t) => {
    const trustFile = pathIn(t);
    const node = await standIn(t, bundle({ maxAge: 1 }));
    const listed = following(t, [node], { pin: [pinOf(), pinOf(NEXT_ROOT)] });
    const unlisted = following(t, [node], { trustFile });
    assert.deepEqual([await listed(token(1)), await unlisted(token(1))], [200, 200]);
    node.bundles = [bundle({ root: NEXT_ROOT, key: 2 })];
    assert.deepEqual([await listed(token(2)), await listed(token(1))], [200, 401]);
    assert.deepEqual([await unlisted(token(2)), await unlisted(token(1))], [503, 503]);
    assert.equal(await following(t, [await standIn(t)], { trustFile })(token(1)), 503);
    assert.equal(await following(t, [node], { trustFile, pin: `${pinOf()},${pinOf(NEXT_ROOT)}` })(token(2)), 200);
  });

  test('recovers from a trial restore on a fresh proof by a node, and on nothing else', async (t) => {
    const [trustFile, first] = [pathIn(t), bundle({ maxAge: 1 })];
    const node = await standIn(t, first);
    const { prover } = node;
    const running = following(t, [node], { trustFile });
    assert.equal(await running(token(1)), 200);
    node.bundles = [bundle({ root: NEXT_ROOT, key: 2, incarnation: RESTORED })];
    await until(() => existsSync(`${trustFile}.cut-off`));
    node.bundles = [first];
    const replay = () => quorumProof(1, prover.challenges[0] ?? '');
    for (const prove of [undefined, replay, (challenge: string) => quorumProof(ROOT, challenge)]) {
      const { length } = Object.assign(prover, { prove }).challenges;
      await until(() => prover.challenges.length > length + 1);
      assert.equal(await running(token(1)), 503);
    }
    const restarted = following(t, [node], { trustFile });
    assert.equal(await restarted(token(1)), 503);
    prover.prove = (challenge) => quorumProof(1, challenge);
    for (const status of [running, restarted]) await until(async () => (await status(token(1))) === 200);
    await until(() => !existsSync(`${trustFile}.cut-off`));
  });

  test('beside a new root key, believes neither the old bundle nor one that it had missed', async (t) => {
    const leftBehind = await standIn(t, bundle({ maxAge: 1 }));
    const missed = bundle({ sequence: 2, maxAge: 1 });
    const restored = await standIn(t, bundle({ root: NEXT_ROOT, key: 2, incarnation: RESTORED }));
    const status = following(t, [leftBehind, restored]);
    await until(async () => (await status(token(1))) === 503);
    restored.bundles = [];
    await until(() => leftBehind.prover.challenges.length > 2);
    leftBehind.bundles.push(missed);
    const { length } = leftBehind.prover.challenges;
    await until(() => leftBehind.prover.challenges.length > length + 2);
    assert.equal(await status(token(1)), 503);
    leftBehind.bundles.push(bundle({ sequence: 3, iat: nowS() + 1 }));
    await until(async () => (await status(token(1))) === 200);
  });

  test('never calls a certificate from after a restore invalid, though a made-up key has used its fetch', async (t) => {
    const node = await standIn(t, bundle({}));
    const status = following(t, [node]);
    assert.deepEqual([await status(token(9)), await status(token(2, 42, RESTORED))], [401, 503]);
    node.bundles = [bundle({ key: 2, incarnation: RESTORED })];
    await until(async () => (await status(token(2, 42, RESTORED))) === 200);
  });

  test('uses a stored bundle only once the cluster has failed for a while', async (t) => {
    const [trustFile, first] = [pathIn(t), bundle({})];
    const node = await standIn(t, first);
    assert.equal(await following(t, [node], { trustFile })(token(1)), 200);
    const waking = await standIn(t);
    const [woken, down] = [waking, await standIn(t)].map((it) => following(t, [it], { trustFile })(token(1)));
    await until(() => waking.requests > 1);
    waking.bundles = [first, bundle({ sequence: 2, key: 2 })];
    assert.deepEqual([await woken, await down], [401, 200]);
  });

  test('lets a script end, and fetches before its next verdict if the process was frozen', async (t) => {
    const node = await standIn(t, bundle({ maxAge: 1 }));
    const source = `import { text } from 'node:stream/consumers';
      import { Verifier } from 'epochd';
      const verifier = new Verifier();
      const verdict = () => verifier.verify(process.argv[1], 'a').then(({ epoch }) => epoch, ({ http }) => http.status);
      console.log(await verdict());
      await text(process.stdin);
      // The freeze outlasts the time by which a fetch may be late.
      Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1600);
      console.log(await verdict());`;
    const env = { EPOCH_PIN: `\uFEFF${pinOf()}\r\n`, EPOCHCTL_ENDPOINTS: node.endpoint };
    const script = run(process.execPath, ['--input-type=module', '--eval', source, token(1)], { env });
    script.child.stdout?.once('data', () => {
      node.bundles.push(bundle({ sequence: 2, key: 2 }));
      script.child.stdin?.end();
    });
    assert.deepEqual(await script, { stdout: '42\n401\n', stderr: '' });
  });
});

// This test blocks the process, so it runs alone.
test('a verifier fetches again if the process was frozen while an answer was on its way', async (t) => {
  const node = await standIn(t, bundle({}));
  node.beforeAnswer(() => {
    node.bundles.push(bundle({ sequence: 2, key: 2 }));
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1600);
  });
  assert.equal(await following(t, [node])(token(1)), 401);
});

// This test blocks the process, so it runs alone.
test('a verifier does not take a failed fetch after a freeze for done', async (t) => {
  const first = bundle({ maxAge: 1 });
  const node = await standIn(t, first);
  const status = following(t, [node]);
  assert.equal(await status(token(1)), 200);
  const { requests } = Object.assign(node, { bundles: [] });
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 1600);
  const verdict = status(token(1));
  await until(() => node.requests > requests + 1);
  node.bundles = [first, bundle({ sequence: 2, key: 2 })];
  assert.equal(await verdict, 401);
});
