import assert from 'node:assert/strict';
import { AsyncResource } from 'node:async_hooks';
import type { IncomingHttpHeaders } from 'node:http';
import { beforeEach, test } from 'node:test';
import { CallInDoubt, CallInFlight, CertificateInvalid, NotForwarded, Superseded, UsageError } from 'epochd';
import { Gateway } from 'epochd/gateway';
import OpenAI from 'openai';
import { until } from '../support/cluster.js';
import { warningsWith } from '../support/warnings.js';
import { sendMail } from './examples.js';
import { runQueued } from './queue.js';
import { client, cluster, newJob, serve, startGateway } from './stage.js';

let seen: { line: string; headers: IncomingHttpHeaders }[] = [];
let mayAnswer = false;
let job = '';
const lines = () => seen.map(({ line }) => line);

/** A mail API. It also has `/fail`, `/hang`, `/loop`, and `/307?URL` for each status of a redirect. */
const startApi = () =>
  serve(async ({ method = '', url = '', headers }, body, response) => {
    const [path = '', ...query] = url.split('?');
    seen.push({ line: `${method} ${path} ${body}`.trim(), headers });
    if (path === '/hang') await until(() => mayAnswer);
    const status = { '/fail': 500, '/loop': 307 }[path] ?? (Number(path.slice(1)) || 200);
    response.writeHead(status, { location: query.join('?') || '/loop' }).end(status === 500 ? 'timed out' : 'sent');
  });
const [api, elsewhere] = [await startApi(), await startApi()];
const [url, proofUrl] = await Promise.all([startGateway(api), startGateway(api, '--proof')]);
const mail = new Gateway(url);
const post = (body: string, key?: string): RequestInit => ({
  method: 'POST',
  body,
  headers: key ? { 'Idempotency-Key': key } : {},
});

/** Makes a `Gateway` that lets the upstream answer `/hang` once a request has been refused. */
const afterRefusal = (at: string) =>
  new Gateway(at, {
    async fetch(...args) {
      const response = await fetch(...args);
      mayAnswer ||= response.headers.get('epoch-reason') === 'CALL_IN_FLIGHT';
      return response;
    },
  });

async function leaveInFlight(gateway: Gateway): Promise<void> {
  const abort = new AbortController();
  const sent = gateway.fetch('/hang', { ...post('a', 'key'), signal: abort.signal });
  await until(() => seen.length);
  abort.abort();
  await assert.rejects(sent, { name: 'AbortError' });
}

beforeEach(() => {
  [seen, mayAnswer, job] = [[], false, newJob()];
});

test('the example mails once', async () => {
  await sendMail(`\ufeff${url}/\r\n`);
  assert.ok((await sendMail(url)).headers.has('idempotent-replayed'));
  assert.deepEqual(lines(), ['POST /mail Hello, Ada']);
});

// This test must run before any test in which jobs overlap, because the package remembers an overlap.
test('the implicit form warns once, and only when there is another job', async () => {
  const send = () => mail.fetch('/mail', post('a'));
  await client.withGrant(job, () => client.withGrant(newJob(), send).then(send));
  assert.equal(warningsWith('bind(grant)'), 0);
  await runQueued(mail, () => send);
  assert.equal(warningsWith('bind(grant)'), 1);
});

test('behind a shared queue, each bound fetch sends its own grant', async () => {
  // The second gateway models a program that has replaced the global `fetch` with a gateway's `fetch`.
  for (const gateway of [mail, new Gateway(url, { fetch: mail.fetch })]) {
    seen = [];
    const endings = await runQueued(gateway, (g, name) => () => gateway.bind(g).fetch('/mail', post(name, 'key')));
    assert.deepEqual(endings, ['ok', 'ok', 'Superseded', 'ok']);
    assert.deepEqual(lines(), ['POST /mail a', 'POST /mail b', 'POST /mail c']);
  }
});

test("a bound fetch writes nothing after its block, also within the successor's", async () => {
  const { fetch: late } = await client.withGrant(job, { barriers: [mail] }, (g) => mail.bind(g));
  await client.withGrant(job, () => assert.rejects(late('/mail', post('late')), { name: 'GrantLost' }));
  assert.deepEqual(lines(), []);
  assert.throws(() => mail.bind(undefined as never), /not a grant/);
});

test('the gateway refuses an unaware worker, and says whether its intent took effect', async () => {
  const work = client.withGrant(job, async (g) => {
    await mail.fetch('/mail', post('first', 'key'));
    await cluster.expire(job, { unaware: true });
    await client.withGrant(job, { barriers: [mail] }, () => g.check());
    await assert.rejects(mail.fetch('/mail', post('late')), { name: 'Superseded', intentRecorded: false });
    await assert.rejects(mail.fetch('/mail', post('first', 'key')), { intentRecorded: true });
    assert.ok(g.signal.aborted);
  });
  await assert.rejects(work, Superseded);
  assert.deepEqual(lines(), ['POST /mail first']);
});

test('a lost or released grant only reads, also before the gateway has seen a successor', async () => {
  const late = async () => {
    await assert.rejects(mail.fetch('/mail', post('late')), { name: 'GrantLost' });
    await mail.fetch('/mail');
  };
  const revoked = client.withGrant(job, { barriers: [mail] }, () => cluster.revoke(job).then(late));
  await assert.rejects(revoked, { name: 'GrantLost' });
  const straggler = await client.withGrant(job, { barriers: [mail] }, () => AsyncResource.bind(late));
  await straggler();
  await assert.rejects(mail.fetch('/mail', post('bare')), /CertificateInvalid.*withGrant/);
  assert.deepEqual(lines(), ['GET /mail', 'GET /mail']);
});

test('concurrent and nested blocks each send their own grant', async () => {
  const jobs = new Gateway(url, { scopePrefix: 'jobs/' });
  const work = (scope: string) =>
    client.withGrant(scope, () =>
      client.withGrant(`other/${scope}`, async () => {
        await assert.rejects(mail.fetch('/mail', post('a')), CertificateInvalid);
        await jobs.fetch('/mail', post('a', 'key'));
      }),
    );
  await Promise.all([newJob(), newJob(), newJob()].map(work));
  assert.equal(seen.length, 3);
});

test('no other origin gets the certificate, or can lead back under the grant', async () => {
  const careless = new Gateway(url, { fetch: (to, init) => fetch(to, { ...init, redirect: 'follow' }) });
  await client.withGrant(job, async () => {
    for (const gateway of [mail, careless]) {
      await gateway.fetch(`/307?${elsewhere}/out`, { ...post('a'), headers: { authorization: 'secret' } });
      await gateway.fetch(`${elsewhere}/out`, post('a'));
      const back = `${elsewhere}/307?${url}/mail`;
      for (const to of [back, `/307?${back}`]) assert.equal((await gateway.fetch(to, post('a'))).status, 401);
    }
  });
  const foreign = seen.filter(({ headers }) => `http://${headers.host ?? ''}` === elsewhere);
  assert.equal(foreign.length, 8);
  assert.doesNotMatch(JSON.stringify(foreign), /epoch-|secret/);
});

test('redirects behave as in the global fetch, with a proof for each hop', async () => {
  const outcome = async (send: typeof fetch, to: string, init: RequestInit) => {
    seen = [];
    const result = await send(to, init).then(
      async (it) => [it.status, it.redirected, new URL(it.url).pathname, it.headers.has('location'), await it.text()],
      (error: unknown) => error instanceof TypeError,
    );
    // Compare only the first 21 requests, because Bun follows more redirects than the standard's 20.
    return [result, lines().slice(0, 21), seen.at(-1)?.headers['content-type']];
  };
  const paths = [...[301, 302, 303, 307, 308].map((status) => `/${status}?/mail`), '/307?data:,a', '/loop'];
  const inits: RequestInit[] = [{}, { method: 'PUT' }, { redirect: 'manual' }, { redirect: 'error' }];
  await client.withGrant(job, { proof: true }, async () => {
    for (const path of paths) {
      for (const init of inits.map((it) => ({ ...post('a'), headers: { 'content-type': 'text/plain' }, ...it }))) {
        const expected = await outcome(fetch, api + path, init);
        assert.deepEqual(await outcome(new Gateway(proofUrl).fetch, path, init), expected);
      }
    }
  });
});

test("a Request, a form and a stream arrive whole, and the caller's objects get no certificate", async () => {
  const request = new Request(`${url}/mail`, post('request'));
  const form = new FormData();
  form.set('to', 'ada');
  await client.withGrant(job, async () => {
    await mail.fetch(request);
    await mail.fetch(new URL('/mail', url), { method: 'POST', body: form });
    await mail.fetch('/307?/mail', { method: 'POST', body: new Blob(['stream']).stream(), duplex: 'half' });
    const endless = { method: 'POST', body: new ReadableStream(), signal: AbortSignal.timeout(1) };
    await assert.rejects(mail.fetch('/mail', { ...endless, duplex: 'half' }), { name: 'TimeoutError' });
  });
  assert.match(lines().join(), /^POST \/mail request,.*ada.*POST \/mail stream$/s);
  assert.match(seen[1]?.headers['content-type'] ?? '', /boundary=/);
  assert.ok(!request.headers.has('epoch-certificate'));
});

test('a retry with a key waits for its first try', async () => {
  const gateway = afterRefusal(proofUrl);
  await client.withGrant(job, { proof: true }, async () => {
    await leaveInFlight(gateway);
    await assert.rejects(new Gateway(proofUrl).fetch('/hang', post('a')), CallInFlight);
    assert.equal(await (await gateway.fetch('/hang', post('a', 'key'))).text(), 'sent');
  });
  assert.equal(seen.length, 1);
});

test("a barrier waits for the predecessor's call", async () => {
  await client.withGrant(job, () => leaveInFlight(mail));
  await assert.rejects(client.grant(job, { barriers: [new Gateway(url, { barrierWait: 0 })] }), CallInFlight);
  await client.withGrant(job, { barriers: [afterRefusal(url)] }, () => assert.ok(mayAnswer));
});

test("a doubt ends the block's writes, even if it is swallowed", async () => {
  const errors: unknown[] = [];
  const work = client.withGrant(job, async () => {
    for (const path of ['/fail', '/mail']) await mail.fetch(path, post('a')).catch((it: unknown) => errors.push(it));
    await mail.fetch('/mail');
  });
  await assert.rejects(work, (it) => it instanceof CallInDoubt && it.detail.body === 'timed out' && !!it.call);
  assert.equal(errors.filter((it) => it instanceof CallInDoubt).length, 2);
  assert.deepEqual(lines(), ['POST /fail a', 'GET /mail']);
  await assert.rejects(client.grant(job, { barriers: [mail] }), CallInDoubt);
});

test('an SDK that retries and wraps errors repeats nothing, and hides nothing', async () => {
  const sdk = new OpenAI({ apiKey: 'none', baseURL: mail.url, fetch: mail.fetch, maxRetries: 1 });
  await assert.rejects(client.withGrant(newJob(), () => sdk.post('/fail')), CallInDoubt);
  const late = client.withGrant(job, async () => {
    await cluster.expire(job, { unaware: true });
    await client.withGrant(job, () => sdk.post('/mail', { body: { to: 'ada' } }));
    await sdk.post('/mail');
  });
  await assert.rejects(late, Superseded);
  assert.deepEqual(lines(), ['POST /fail', 'POST /mail {"to":"ada"}']);
});

test("a loss is found in an error's `detail`, where Stripe's SDK keeps the cause", async () => {
  const late = client.withGrant(job, async () => {
    await cluster.revoke(job);
    const detail = await mail.fetch('/mail', post('late')).catch((it: unknown) => it);
    throw Object.assign(new Error('no connection'), { detail });
  });
  await assert.rejects(late, { reason: 'EPOCH_SUPERSEDED' });
});

test("a barrier goes to the URL's path, where a proxy may have mounted the gateway", async () => {
  await assert.rejects(client.grant(job, { barriers: [new Gateway(`${api}/pay/?a=1`)] }), UsageError);
  await client.withGrant(job, { barriers: [new Gateway(`${url}/v1`)] }, () => undefined);
  assert.deepEqual(lines(), ['POST /pay/.epoch/barrier']);
});

test('a wrong address or option is named', async () => {
  const broken = await serve((request) => Promise.resolve(void request.socket.destroy()));
  await assert.rejects(client.grant(job, { barriers: [new Gateway(api)] }), /not that of its upstream/);
  await assert.rejects(client.grant(job, { barriers: [new Gateway(broken, { barrierWait: 0 })] }), NotForwarded);
  await assert.rejects(client.grant(job, { barriers: [new Gateway('http://127.0.0.1:10080')] }), /never connects/);
  for (const wrong of ['', 'localhost:1', undefined]) assert.throws(() => new Gateway(wrong as string), UsageError);
  assert.throws(() => new Gateway(url, { prefix: '' } as object), /no option "prefix"/);
});

test("a task's retry does not repeat its POSTs, and sets states again", async () => {
  for (const [index, bodies] of ['aab', 'baeaa'].entries()) {
    await client.withGrant(job, { task: job, attempt: index + 1 }, async (g) => {
      for (const body of bodies) await mail.bind(g).fetch('/', post(body));
      await mail.bind(g).fetch('/', { method: 'PUT', body: '.' });
    });
  }
  assert.equal(seen.map(({ line }) => line.at(-1)).join(''), 'aab.ea.');
});

test('under a task, a POST that is repeated after a time-out gets the replay', async () => {
  await client.withGrant(job, { task: job, attempt: 1 }, async (g) => {
    const bound = afterRefusal(url).bind(g);
    const abort = new AbortController();
    const sent = bound.fetch('/hang', { ...post('a'), signal: abort.signal });
    await until(() => seen.length);
    abort.abort();
    await assert.rejects(sent);
    assert.ok((await bound.fetch('/hang', post('a'))).headers.has('idempotent-replayed'));
  });
  assert.deepEqual(lines(), ['POST /hang a']);
});

test("a replay's warning has the way out, and no secret", async () => {
  const warnings: string[] = [];
  const collect = ({ message }: Error) => warnings.push(message);
  process.on('warning', collect);
  for (const attempt of [1, 2]) {
    await client.withGrant(job, { task: job, attempt }, async (g) => {
      await mail.bind(g).fetch('/409?secret', post('secret', g.taskIntent('mail')));
      await mail.bind(g).fetch('/secret?secret', post('secret'));
    });
  }
  process.off('warning', collect);
  assert.match(warnings.join('\n'), /^.*epoch-gateway reopen.*\n.*"jobs\/.*an intent of your own.*$/);
  assert.doesNotMatch(warnings.join(), /secret/);
});
