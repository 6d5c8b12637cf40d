// Tests grants that span steps: `detach`, `resume` and `release`.

import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';
import { connect, currentGrant, type Grant, type GrantOptions, withAttempt } from 'epochd';
import { decodeJwt } from 'jose';
import { formatHandle, parseHandle } from '../../src/handle.js';
import { IS_LONG, Nodes, setting, until } from '../support/cluster.js';
import { client, endpoints, launch, lossOf, nodes, program, proxied, sessionsOf, stateOf } from './stage.js';

const GONE = { name: 'GrantLost', message: /expired, was released or replaced, or belongs to another principal/ };
const isHeld = async (scope: string) => (await stateOf(scope)).held;

async function detached(options: GrantOptions = {}, by = client) {
  const scope = randomUUID();
  return by.withGrant(scope, options, async (first) => ({ scope, first, handle: await first.detach() }));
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

test('a later step has the same grant, and only a release ends it', async () => {
  const { scope, first, handle } = await detached({ audience: 'billing', task: 'first step', attempt: 1 });
  assert.throws(() => first.check(), { name: 'GrantLost', message: /detached/ });
  await first.release();
  const other = connect({ endpoints, holder: 'another worker' });
  const terms = ({ epoch, holder, incarnation, certificate }: Grant) => {
    const { aud, fence } = decodeJwt(certificate);
    return { epoch, holder, incarnation, aud, fence };
  };
  await other.withResumed(handle, (g) => {
    assert.deepEqual([terms(g), g.task, currentGrant()], [terms(first), undefined, g]);
  });
  await assert.rejects(other.withResumed(handle, () => assert.fail('a bug')), /a bug/);
  {
    await using g = await other.resume(handle);
    assert.equal(g.lost, false);
  }
  assert.equal(await other.withResumed(handle, (g) => g.detach()), handle);
  await other.resume(handle);
  await other.close();
  assert.equal(await isHeld(scope), true);

  assert.deepEqual([await client.release(handle), await client.release(handle)], [true, false]);
  await assert.rejects(client.resume(handle), GONE);
  assert.equal(await isHeld(scope), false);
});

test('release() releases a resumed grant, within its block and after it', async () => {
  const [inside, after] = await Promise.all([detached(), detached()]);
  await client.withResumed(inside.handle, (g) => g.release());
  await (await client.withResumed(after.handle, (g) => g)).release();
  assert.deepEqual([await isHeld(inside.scope), await isHeld(after.scope)], [false, false]);
});

test('a revoked grant is not resumed, and a lost one is not detached', async () => {
  const { scope, handle } = await detached();
  const g = await client.resume(handle);
  await nodes.epochctl('revoke', scope);
  await lossOf(g);
  await assert.rejects(g.detach(), { name: 'GrantLost' });
  await assert.rejects(client.resume(handle), GONE);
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
    const [first, ...others] = await Promise.all([behind.resume(handle), behind.resume(handle), behind.resume(handle)]);
    await first[Symbol.asyncDispose]();
    const batches = () => proxy.requests.filter(({ url }) => url === '/v1/keepalives').length;
    // Eight batches take longer than the TTL.
    await until(() => batches() >= 8);
    assert.deepEqual([others.map(({ lost }) => lost), await isHeld(scope)], [[false, false], true]);
    await behind.close();
    // Between steps, nothing renews the grant.
    await until(async () => !(await isHeld(scope)));
    await assert.rejects(client.resume(handle), GONE);
  });
}

test('each step of a handle learns of its release at once', async () => {
  const { handle } = await detached();
  const [early, ...steps] = await Promise.all([client.resume(handle), client.resume(handle), client.resume(handle)]);
  await early[Symbol.asyncDispose]();
  await client.release(handle);
  await Promise.all(steps.map(lossOf));
});

test("a step's end sends a last keepalive, and needs no answer to it", async (t) => {
  const { proxy, behind } = await proxied(t, { deadline: '1s' });
  const { handle } = await detached({}, behind);
  assert.match(proxy.requests.at(-1)?.url ?? '', /\/keepalive$/);
  await behind.withResumed(handle, () => {
    proxy.requests.length = 0;
    proxy.rule = () => 'hang';
  });
  assert.ok(proxy.requests.some(({ url }) => url?.endsWith('/keepalive')));
});

for (const way of ['exits', 'throws', 'forgets']) {
  test(`a process that ${way} leaves its resumed grant held, and closes its attempt's session`, async (t) => {
    const { scope, handle } = await detached();
    const { lines } = await launch(t, [program('resumes'), way, handle]).ended;
    assert.deepEqual([lines, await isHeld(scope), await sessionsOf(way)], [['resumed'], true, []]);
  });
}

test("a resumed grant belongs to its step's attempt, and a higher attempt stops a lower one", async () => {
  const { scope, handle } = await detached({ task: 'the run', attempt: 7 });
  const intentOf = (task: string) =>
    withAttempt({ task, attempt: 1 }, () => client.withResumed(handle, (g) => g.taskIntent()));
  assert.notEqual(await intentOf('step 1'), await intentOf('step 2'));

  const stuck = await client.resume(handle, { task: 'step 3', attempt: 1 });
  const intent = await client.withResumed(handle, { task: 'step 3', attempt: 2 }, (g) => g.taskIntent());
  assert.equal(intent, stuck.taskIntent());
  await lossOf(stuck);
  await stuck.release();
  await assert.rejects(stuck.run(() => undefined), { name: 'AttemptReplaced', replacedBy: 2 });
  await assert.rejects(client.resume(handle, { task: 'step 3', attempt: 1 }), { name: 'AttemptReplaced' });
  assert.equal(await isHeld(scope), true);
});

test("with permissions, a handle is useless without its principal's credential", async (t) => {
  const secure = await Nodes.start(1, ['--dev-certs']);
  t.after(() => secure.stop());
  const path = (name: string) => join(secure.folder, name);
  Object.assign(secure.env, { EPOCHCTL_CERT: path('operator.pem'), EPOCHCTL_KEY: path('operator-key.pem') });
  await secure.epochctl('permission', 'grant', 'epochd-user:operator', '--all', '--verbs=operate');
  const clientOf = async (principal: string) => {
    await secure.epochctl('permission', 'grant', principal, '--all', '--verbs=acquire');
    await secure.epochctl('permission', 'token', 'add', principal, '--label=test', `--out=${path(principal)}`);
    return connect({ endpoints: secure.endpoints, ca: path('client-ca.pem'), tokenFile: path(principal), ttl: '10m' });
  };
  const [owner, other] = [await clientOf('owner'), await clientOf('other')];
  const { handle } = await detached({}, owner);
  const anonymous = connect({ endpoints: secure.endpoints, ca: path('client-ca.pem') });
  await assert.rejects(anonymous.resume(handle), { name: 'Denied' });
  await assert.rejects(other.resume(handle), GONE);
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

test('a step may not have the task that took the grant', async () => {
  const { scope, handle } = await detached({ task: 'one task', attempt: 1 });
  await assert.rejects(client.resume(handle, { task: 'one task', attempt: 2 }), /UsageError.*a task of its own/);
  assert.equal((await stateOf(scope)).held, true);
});
