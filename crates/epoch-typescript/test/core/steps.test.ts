// Tests grants that span steps: `detach`, `resume` and `release`.

import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { connect, currentGrant, type Fetch, type Grant, type GrantOptions, withAttempt } from 'epochd';
import { decodeJwt } from 'jose';
import { formatHandle, parseHandle } from '../../src/handle.js';
import { IS_LONG, Nodes, setting, until } from '../support/cluster.js';
import { client, endpoints, launch, lossOf, nodes, program, proxied, stateOf } from './stage.js';

const GONE = { name: 'GrantLost', message: /expired, was released or replaced, or belongs to another principal/ };
const REPLACED = { name: 'AttemptReplaced', reason: 'ATTEMPT_REPLACED' };
const FIRST = { step: 1 };
const beside = (step: number) => ({ step, besideFrom: 1 });
const isHeld = async (scope: string) => (await stateOf(scope)).held;

async function detached(options: GrantOptions = {}, by = client) {
  const scope = randomUUID();
  return by.withGrant(scope, options, async (first) => ({ scope, first, handle: await first.detach() }));
}

/** Returns a client whose steps get no loss notices, as if they were paused. */
function unaware() {
  const deaf: Fetch = (url, init) => (url.endsWith('/losses') ? Promise.reject(new Error('cut off')) : fetch(url, init));
  return connect({ endpoints, fetch: deaf, barriers: [] });
}

test('handles have the form that all libraries share, and no error quotes one', () => {
  const file = join(setting('EPOCHD_TEST_PACKAGE'), '../../tests/golden/handles.json');
  type Vector = { handle: string; session_id: string; why: string };
  const { valid, invalid } = JSON.parse(readFileSync(file, 'utf8')) as Record<'valid' | 'invalid', Vector[]>;
  for (const { handle, session_id: sessionId, ...terms } of valid) {
    assert.deepEqual(parseHandle(`\ufeff ${handle}\r\n`), { sessionId, ...terms });
    assert.equal(formatHandle(parseHandle(handle)), handle);
  }
  const isSilent = (error: Error) => error.name === 'UsageError' && !/eyJ|2f1c0a52/.test(error.stack ?? '');
  for (const { handle, why } of invalid) assert.throws(() => parseHandle(handle), isSilent, why);
  assert.throws(() => parseHandle(undefined), /of the type undefined/);
});

test('each later step has the run at a higher epoch, and only a release ends it', async () => {
  const { scope, first, handle } = await detached({ audience: 'billing', task: 'first step', attempt: 1 });
  assert.throws(() => first.check(), { name: 'GrantLost', message: /detached/ });
  await first.release();
  const other = connect({ endpoints, holder: 'another worker', barriers: [] });
  const terms = ({ runId, holder, incarnation, certificate }: Grant) => {
    return { runId, holder, incarnation, aud: decodeJwt(certificate).aud };
  };
  const epoch = await other.withResumed(handle, FIRST, (g) => {
    assert.deepEqual([terms(g), g.step, g.task, currentGrant()], [terms(first), 1, `${first.runId}/1`, g]);
    assert.ok(g.epoch > first.epoch);
    return g.epoch;
  });
  await assert.rejects(other.withResumed(handle, { step: 2 }, () => assert.fail('a bug')), /a bug/);
  {
    await using g = await other.resume(handle, { step: 3, holder: 'the third' });
    assert.deepEqual([g.lost, g.epoch > epoch, g.holder], [false, true, 'the third']);
  }
  assert.equal(await other.withResumed(handle, { step: 4 }, (g) => g.detach()), handle);
  await other.resume(handle, { step: 5 });
  await other.close();
  assert.equal(await isHeld(scope), true);

  assert.deepEqual([await client.release(handle), await client.release(handle)], [true, false]);
  await assert.rejects(client.resume(handle, FIRST), GONE);
  assert.equal(await isHeld(scope), false);
});

test('release() releases a resumed grant, within its block and after it', async () => {
  const [inside, after] = await Promise.all([detached(), detached()]);
  await client.withResumed(inside.handle, FIRST, (g) => g.release());
  await (await client.withResumed(after.handle, FIRST, (g) => g)).release();
  assert.deepEqual([await isHeld(inside.scope), await isHeld(after.scope)], [false, false]);
});

test('a revoked grant is not resumed, and a lost one is not detached', async () => {
  const { scope, handle } = await detached();
  const g = await client.resume(handle, FIRST);
  await nodes.epochctl('revoke', scope);
  await lossOf(g);
  await assert.rejects(g.detach(), { name: 'GrantLost' });
  await assert.rejects(client.resume(handle, FIRST), GONE);
});

test('a grant with a stall limit or a proof is not detached, and its block still releases it', async () => {
  for (const [options, message] of [
    [{ stallLimit: '1m' }, /omit stallLimit/],
    [{ proof: true }, /omit proof/],
  ] as const) {
    await assert.rejects(client.withGrant('undetachable', options, (g) => g.detach()), { name: 'UsageError', message });
    assert.equal(await isHeld('undetachable'), false);
  }
});

for (const keepalive of IS_LONG ? (['thread', 'timers'] as const) : (['thread'] as const)) {
  test(`steps of one process share a handle, and end in any order, with keepalive: '${keepalive}'`, async (t) => {
    const { proxy, behind } = await proxied(t, { keepalive });
    const { scope, handle } = await detached({ ttl: '4s' });
    const [first, ...others] = await Promise.all([1, 2, 3].map((step) => behind.resume(handle, beside(step))));
    await first?.[Symbol.asyncDispose]();
    const batches = () => proxy.requests.filter(({ url }) => url === '/v1/keepalives').length;
    // Eight batches take longer than the TTL.
    await until(() => batches() >= 8);
    assert.deepEqual([others.map(({ lost }) => lost), await isHeld(scope)], [[false, false], true]);
    await behind.close();
    // Between steps, nothing renews the grant.
    await until(async () => !(await isHeld(scope)));
    await assert.rejects(client.resume(handle, FIRST), GONE);
  });
}

test('each step of a handle learns of its release at once', async () => {
  const { handle } = await detached();
  const [early, ...steps] = await Promise.all([1, 2, 3].map((step) => client.resume(handle, beside(step))));
  await early?.[Symbol.asyncDispose]();
  await client.release(handle);
  await Promise.all(steps.map(lossOf));
});

test("a step's end sends a last keepalive, and needs no answer to it", async (t) => {
  const { proxy, behind } = await proxied(t, { deadline: '1s' });
  const { handle } = await detached({}, behind);
  assert.match(proxy.requests.at(-1)?.url ?? '', /\/keepalive$/);
  await behind.withResumed(handle, FIRST, () => {
    proxy.requests.length = 0;
    proxy.rule = () => 'hang';
  });
  assert.ok(proxy.requests.some(({ url }) => url?.endsWith('/keepalive')));
});

for (const way of ['exits', 'throws', 'forgets']) {
  test(`a process that ${way} leaves its resumed grant held`, async (t) => {
    const { scope, handle } = await detached();
    const { lines } = await launch(t, [program('resumes'), way, handle]).ended;
    assert.deepEqual([lines, await isHeld(scope)], [['resumed'], true]);
  });
}

test('a resume without its position names the upgrade step, and takes no epoch', async () => {
  const { scope, first, handle } = await detached();
  const upgrade = { name: 'UsageError', message: /"Number the steps of a run" in the changelog of 0\.3\.0\)$/ };
  for (const options of [undefined, { barriers: [] }, { task: 'a', attempt: 1 }, { step: 1, task: 'a' }]) {
    await assert.rejects(client.resume(handle, options as never), upgrade);
  }
  await assert.rejects(client.withResumed(handle, (() => 1) as never, undefined as never), upgrade);
  for (const options of [{ step: 0 }, { step: 1, besideFrom: 2 }, { step: 1, givenUp: 1 }, { step: 1, ttl: '1m' }]) {
    await assert.rejects(client.resume(handle, options as never), { name: 'UsageError' });
  }
  assert.equal((await stateOf(scope)).epoch, first.epoch);
});

test('a step that names no barriers is not detached or resumed, and a missing position comes first', async () => {
  await using plain = connect({ endpoints, ttl: '10m' });
  const upgrade = { name: 'UsageError', message: /^each step.*"Name the barriers" in the changelog of 0\.3\.0\)$/ };
  await assert.rejects(plain.withGrant('unnamed', (g) => g.detach()), upgrade);
  assert.equal(await isHeld('unnamed'), false);
  const { scope, first, handle } = await detached({ barriers: [] }, plain);
  await assert.rejects(plain.resume(handle, FIRST), upgrade);
  await assert.rejects(plain.resume(handle, {} as never), /Number the steps of a run/);
  assert.equal((await stateOf(scope)).epoch, first.epoch);
  await plain.withResumed(handle, { step: 1, barriers: [] }, (g) => g.release());
});

test('a node without steps is named as too old', async () => {
  const withoutSteps: Fetch = (url, init) => fetch(url.replace('/v1/resume', '/v1/no-resume'), init);
  const resumed = connect({ endpoints, fetch: withoutSteps, barriers: [] }).resume((await detached()).handle, FIRST);
  await assert.rejects(resumed, { reason: 'UNIMPLEMENTED', message: /upgrade the nodes/ });
});

test("a step's intent is equal in its attempts, and differs between steps and runs", async () => {
  const { scope, handle } = await detached({ task: 'the run', attempt: 7 });
  const intentOf = (run: string, step: number) => client.withResumed(run, { step }, (g) => g.taskIntent());
  const intents = [await intentOf(handle, 1), await intentOf(handle, 1), await intentOf(handle, 2)];
  await client.release(handle);
  intents.push(await intentOf(await client.withGrant(scope, (g) => g.detach()), 1));
  assert.deepEqual(intents.map((intent) => intents.indexOf(intent)), [0, 0, 2, 3]);
});

test('a higher attempt or a later step stops a lower one, which cannot come back', async () => {
  const { handle } = await detached();
  const stuck = await client.resume(handle, { step: 1, attempt: 1 });
  const attempt = await withAttempt({ task: handle.slice(-40), attempt: 2 }, () =>
    client.withResumed(handle, FIRST, (g) => g.attempt),
  );
  assert.deepEqual([attempt, (await lossOf(stuck)).name], [2, 'AttemptReplaced']);
  await assert.rejects(stuck.run(() => undefined), { ...REPLACED, replacedBy: 2 });
  await assert.rejects(client.resume(handle, { step: 1, attempt: 1 }), { ...REPLACED, replacedBy: 2 });
  await using later = await client.resume(handle, { step: 2 });
  await assert.rejects(client.resume(handle, { step: 1, attempt: 3 }), REPLACED);
  await later.certify();
});

test("a stuck attempt that has not heard of its loss neither writes the record nor ends the run", async () => {
  const { scope, handle } = await detached();
  await using paused = unaware();
  const [writes, releases] = [await paused.resume(handle, FIRST), await paused.resume(handle, FIRST)];
  await client.withResumed(handle, { step: 2 }, (g) => g.putRecord('final'));
  await assert.rejects(writes.putRecord('draft'), REPLACED);
  await releases.release();
  assert.deepEqual([(await client.getRecord(scope)).text, await isHeld(scope)], ['final', true]);
});

test("a step's replaced attempt fails its job, even if it has not heard of that, and swallows the error", async () => {
  const { scope, handle } = await detached();
  await using paused = unaware();
  const retry = () => client.withResumed(handle, { step: 1, attempt: 2 }, () => undefined);
  for (const when of ['during its block', 'before its resume']) {
    const job = withAttempt({ task: scope, attempt: 1 }, () => paused.withResumed(handle, FIRST, retry).catch(String));
    await assert.rejects(job, { ...REPLACED, replacedBy: 2 }, when);
  }
});

for (const keepalive of ['thread', 'timers'] as const) {
  test(`steps beside one that is given up follow without a loss, with keepalive: '${keepalive}'`, async () => {
    const { handle } = await detached();
    await using own = connect({ endpoints, keepalive, barriers: [] });
    const [givenUp, other] = [await own.resume(handle, beside(1)), await own.resume(handle, beside(2))];
    assert.equal(givenUp.epoch, other.epoch);
    const next = await own.resume(handle, { ...beside(3), givenUp: [1] });
    assert.equal((await lossOf(givenUp)).name, 'AttemptReplaced');
    await until(() => other.epoch === next.epoch);
    assert.deepEqual([other.lost, (decodeJwt(other.certificate).fence as Grant).epoch], [false, next.epoch]);
    await own.resume(handle, { step: 4 });
    await lossOf(other);
  });
}

test('a step that has not heard of a new epoch follows when the cluster refuses it', async () => {
  const { scope, handle } = await detached();
  await using paused = unaware();
  const g = await paused.resume(handle, beside(1));
  await client.resume(handle, beside(2));
  for (const call of [() => g.putRecord('beside'), () => g.certify()]) {
    const retry = await client.resume(handle, beside(2));
    await call();
    assert.deepEqual([g.epoch, g.lost], [retry.epoch, false]);
  }
  await client.resume(handle, beside(2));
  await g.release();
  assert.deepEqual([(await client.getRecord(scope)).text, await isHeld(scope)], ['beside', false]);
});

test('a late resume never brings a revoked grant back, and the loss is a plain one', async () => {
  const { scope, handle } = await detached();
  const g = await client.resume(handle, FIRST);
  await nodes.epochctl('revoke', scope);
  assert.equal((await lossOf(g)).name, 'GrantLost');
  await client.withGrant(scope, (other) => other.putRecord('10'));
  await assert.rejects(client.resume(handle, { step: 2 }), GONE);
  assert.equal(await isHeld(scope), false);
});

test("with permissions, a handle is useless without its principal's credential", async (t) => {
  const secure = await Nodes.start(1, ['--dev-certs']);
  t.after(() => secure.stop());
  const path = (name: string) => join(secure.folder, name);
  Object.assign(secure.env, { EPOCHCTL_CERT: path('operator.pem'), EPOCHCTL_KEY: path('operator-key.pem') });
  await secure.epochctl('permission', 'grant', 'epochd-user:operator', '--all', '--verbs=operate');
  const shared = { endpoints: secure.endpoints, ca: path('client-ca.pem'), barriers: [] };
  const clientOf = async (principal: string) => {
    await secure.epochctl('permission', 'grant', principal, '--all', '--verbs=acquire');
    await secure.epochctl('permission', 'token', 'add', principal, '--label=test', `--out=${path(principal)}`);
    return connect({ ...shared, tokenFile: path(principal), ttl: '10m' });
  };
  const [owner, other] = [await clientOf('owner'), await clientOf('other')];
  const { handle } = await detached({}, owner);
  const anonymous = connect(shared);
  await assert.rejects(anonymous.resume(handle, FIRST), { name: 'Denied' });
  await assert.rejects(other.resume(handle, FIRST), GONE);
  assert.deepEqual([await other.release(handle), await owner.release(handle)], [false, true]);
});

test('certify() gives a fresh certificate, and answers only a challenge', async () => {
  const g = await client.grant(randomUUID());
  const first = g.certificate;
  const fresh = await g.certify();
  assert.deepEqual([fresh === first, g.certificate], [false, fresh]);
  const answer = await g.certify('epochd-challenge:abc');
  assert.deepEqual([[decodeJwt(answer).aud].flat(), g.certificate], [['epochd-challenge:abc'], fresh]);
  await assert.rejects(g.certify('billing'), { name: 'UsageError' });
  await g.release();
  await assert.rejects(g.certify(), { name: 'GrantLost' });
});
