// Tests a resource with a real node and real workers.

import assert from 'node:assert/strict';
import { join } from 'node:path';
import { after, test, type TestContext } from 'node:test';
import { admit, CertificateInvalid, connect, NotForwarded, Refused, Superseded, UsageError } from 'epochd';
import { Verifier, type VerifierOptions } from 'epochd';
import { startCluster } from 'epochd/testing';
import { Nodes } from '../support/cluster.js';
import { startResource } from './resource.js';
import { pinOf } from './signing.js';

const nodes = await Nodes.start(1, ['--dev-certs']);
const reach = { endpoints: nodes.endpoints, ca: join(nodes.folder, 'client-ca.pem') };
const pin = await nodes.epochctl('key', 'pin');
const client = connect(reach);
const verifier = new Verifier({ pin, ...reach });
after(async () => {
  await client.close();
  verifier.close();
  nodes.stop();
});

const resource = (t: TestContext, options: VerifierOptions = {}) => startResource(t, { pin, ...reach, ...options });

test("a late write is refused, and the worker's client understands each refusal", async (t) => {
  const { gateway, rows, put } = await resource(t);
  const a = await client.grant('late');
  const write = (g: typeof a, path: string, body: string) => gateway.bind(g).fetch(path, { method: 'PUT', body });
  await write(a, '/late', 'first');
  await write(a, '/late', 'second');
  await assert.rejects(write(a, '/other', 'astray'), CertificateInvalid);
  const blind = await resource(t, { pin: pinOf() });
  await assert.rejects(blind.gateway.bind(a).fetch('/late', { method: 'PUT' }), NotForwarded);

  await nodes.epochctl('revoke', '--free', 'late');
  await client.withGrant('late', { wait: '30s' }, (b) => write(b, '/late', 'by B'));
  await assert.rejects(write(a, '/late', 'late'), Superseded);
  const response = await put('late', a.certificate);
  assert.equal(response.headers.get('content-type'), 'application/problem+json');
  const { detail, ...problem } = (await response.json()) as { detail: string };
  assert.deepEqual(problem, { status: 412, reason: 'EPOCH_SUPERSEDED', intent_recorded: false });
  assert.match(detail, new RegExp(`^epoch ${a.epoch} is below the fence at \\d+; stop`));
  assert.deepEqual([[...rows.keys()], rows.get('late')?.body], [['late'], 'by B']);
});

test('the audience and the number of signatures are demanded', async (t) => {
  const [files, quorum] = [await resource(t, { audience: 'files' }), await resource(t, { signatures: 2 })];
  await using named = await client.grant('named', { audience: 'files' });
  await using plain = await client.grant('plain');
  assert.equal((await files.put('named', named.certificate)).status, 200);
  assert.match(await (await files.put('plain', plain.certificate)).text(), /names no audience/);
  assert.match(await (await quorum.put('plain', plain.certificate)).text(), /nodes: 1, needed: 2/);
});

test("a request's faults are refusals, and the programmer's are usage errors", async () => {
  await using g = await client.grant('faults');
  const certificate = await verifier.verify(` ${g.certificate}\r\n`, 'faults');
  assert.deepEqual(certificate, { scope: 'faults', holder: g.holder, incarnation: g.incarnation, epoch: g.epoch });
  for (const token of [undefined, null, '', ' ', [], ['a', 'b'], 7, {}, 'a.b.c', 'x'.repeat(1e6)]) {
    await assert.rejects(verifier.verify(token as string, 'faults'), CertificateInvalid);
  }
  const answers = (status: number) => (error: unknown) => error instanceof Refused && error.http.status === status;
  await assert.rejects(verifier.verify(g.certificate, 'Faults'), answers(401));
  for (const scope of ['', 'faults\n', 'faults\ud800', 'x'.repeat(600)]) {
    for (const token of [g.certificate, undefined]) await assert.rejects(verifier.verify(token, scope), answers(400));
  }
  await assert.rejects(verifier.verify(g.certificate, undefined as never), /UsageError: .* own scope/);

  const untyped = admit as (...values: unknown[]) => string;
  const pending = verifier.verify(g.certificate, 'faults');
  for (const unverified of [g, g.certificate, { ...certificate }, pending, undefined]) {
    assert.throws(() => untyped(unverified, null), /UsageError: .* only a verified certificate/);
  }
  for (const rest of [[], [0], [{ fence: '' }], [pending], [null, true], [null, { barrier: 'no' }]]) {
    assert.throws(() => untyped(certificate, ...rest), UsageError);
  }
  for (const wrong of [{ pin: '' }, { pin: [] }, { pin: 'a' }, { signatures: 0 }, { audience: '' }, { scope: 'a' }]) {
    assert.throws(() => new Verifier({ pin, ...reach, ...wrong }), UsageError);
  }
  const closed = new Verifier({ pin, ...reach });
  closed.close();
  await assert.rejects(closed.verify(g.certificate, 'faults'), /UsageError: the verifier is closed/);
});

test('a verifier that was made at import time follows a test cluster', async () => {
  using early = new Verifier({ pin: pinOf(), ...reach });
  await using cluster = await startCluster();
  using late = new Verifier({ ca: '/nowhere' });
  await using g = await connect({ endpoints: cluster.endpoints }).grant('tested');
  for (const each of [early, late]) assert.equal((await each.verify(g.certificate, 'tested')).epoch, g.epoch);
});
