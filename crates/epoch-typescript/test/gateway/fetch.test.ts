import assert from 'node:assert/strict';
import type { IncomingHttpHeaders } from 'node:http';
import { beforeEach, test } from 'node:test';
import { CallInDoubt, CallInFlight, type Grant, NotForwarded, Superseded, UsageError } from 'epochd';
import { Gateway } from 'epochd/gateway';
import OpenAI from 'openai';
import { until } from '../support/cluster.js';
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

async function leaveInFlight(g: Grant, gateway: Gateway): Promise<void> {
  const abort = new AbortController();
  const sent = gateway.bind(g).fetch('/hang', { ...post('a', 'key'), signal: abort.signal });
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

test('behind a shared queue, each bound fetch sends its own grant, and there is no other fetch', async () => {
  const endings = await runQueued(mail, (g, name) => () => mail.bind(g).fetch('/mail', post(name, 'key')));
  assert.deepEqual(endings, ['ok', 'ok', 'Superseded', 'ok']);
  assert.deepEqual(lines(), ['POST /mail a', 'POST /mail b', 'POST /mail c']);
  assert.throws(() => Reflect.get(mail, 'fetch'), /UsageError.*"Bind each client to its grant"/);
  assert.throws(() => new Gateway(url, { scopePrefix: 'jobs/' } as object), /"Bind each client to its grant"/);
});

test("a bound fetch writes nothing after its block, also within the successor's", async () => {
  const { fetch: late } = await client.withGrant(job, { barriers: [mail] }, (g) => mail.bind(g));
  await client.withGrant(job, () => assert.rejects(late('/mail', post('late')), { name: 'GrantLost' }));
  assert.deepEqual(lines(), []);
  assert.throws(() => mail.bind(undefined as never), /not a grant/);
});

test('the gateway refuses an unaware worker, and says whether its intent took effect', async () => {
  const work = client.withGrant(job, async (g) => {
    await mail.bind(g).fetch('/mail', post('first', 'key'));
    await cluster.expire(job, { unaware: true });
    await client.withGrant(job, { barriers: [mail] }, () => g.check());
    await assert.rejects(mail.bind(g).fetch('/mail', post('late')), { name: 'Superseded', intentRecorded: false });
    await assert.rejects(mail.bind(g).fetch('/mail', post('first', 'key')), { intentRecorded: true });
    assert.ok(g.signal.aborted);
  });
  await assert.rejects(work, Superseded);
  assert.deepEqual(lines(), ['POST /mail first']);
});

test('a lost or released grant only reads, and its error is a plain GrantLost until a successor is seen', async () => {
  const late = async (g: Grant, name: string) => {
    await assert.rejects(mail.bind(g).fetch('/mail', post('late')), { name });
    await mail.bind(g).fetch('/mail');
  };
  const revoked = client.withGrant(job, async (g) => {
    await mail.bind(g).fetch('/mail', post('first'));
    await cluster.revoke(job);
    await late(g, 'GrantLost');
  });
  await assert.rejects(revoked, { name: 'GrantLost' });
  const released = await client.withGrant(job, { barriers: [mail] }, (g) => ({ g }));
  await client.withGrant(job, { barriers: [mail] }, () => late(released.g, 'Superseded'));
  assert.deepEqual(lines(), ['POST /mail first', 'GET /mail', 'GET /mail']);
});

test('a read raises the fence, so that no update is lost', async () => {
  const a = await client.grant(job);
  await mail.bind(a).fetch('/counter', { method: 'PUT', body: '0' });
  await mail.bind(a).fetch('/counter');
  await cluster.expire(job, { unaware: true });
  await client.withGrant(job, async (b) => {
    await mail.bind(b).fetch('/counter');
    await assert.rejects(mail.bind(a).fetch('/counter', { method: 'PUT', body: '1' }), Superseded);
    await mail.bind(b).fetch('/counter', { method: 'PUT', body: '10' });
  });
  await a.release();
  assert.deepEqual(lines(), ['PUT /counter 0', 'GET /counter', 'GET /counter', 'PUT /counter 10']);
});

test("a read waits for the predecessor's write", async () => {
  await client.withGrant(job, (g) => leaveInFlight(g, mail));
  await client.withGrant(job, (g) => afterRefusal(url).bind(g).fetch('/counter'));
  assert.ok(mayAnswer);
});

test('no other origin gets the certificate, or can lead back under the grant', async () => {
  const careless = new Gateway(url, { fetch: (to, init) => fetch(to, { ...init, redirect: 'follow' }) });
  await client.withGrant(job, async (g) => {
    for (const gateway of [mail.bind(g), careless.bind(g)]) {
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
  await client.withGrant(job, { proof: true }, async (g) => {
    for (const path of paths) {
      for (const init of inits.map((it) => ({ ...post('a'), headers: { 'content-type': 'text/plain' }, ...it }))) {
        const expected = await outcome(fetch, api + path, init);
        assert.deepEqual(await outcome(new Gateway(proofUrl).bind(g).fetch, path, init), expected);
      }
    }
  });
});

test("a Request, a form and a stream arrive whole, and the caller's objects get no certificate", async () => {
  const request = new Request(`${url}/mail`, post('request'));
  const form = new FormData();
  form.set('to', 'ada');
  await client.withGrant(job, async (g) => {
    await mail.bind(g).fetch(request);
    await mail.bind(g).fetch(new URL('/mail', url), { method: 'POST', body: form });
    await mail.bind(g).fetch('/307?/mail', { method: 'POST', body: new Blob(['stream']).stream(), duplex: 'half' });
    const endless = { method: 'POST', body: new ReadableStream(), signal: AbortSignal.timeout(1) };
    await assert.rejects(mail.bind(g).fetch('/mail', { ...endless, duplex: 'half' }), { name: 'TimeoutError' });
  });
  assert.match(lines().join(), /^POST \/mail request,.*ada.*POST \/mail stream$/s);
  assert.match(seen[1]?.headers['content-type'] ?? '', /boundary=/);
  assert.ok(!request.headers.has('epoch-certificate'));
});

test('a retry with a key waits for its first try', async () => {
  const gateway = afterRefusal(proofUrl);
  await client.withGrant(job, { proof: true }, async (g) => {
    await leaveInFlight(g, gateway);
    assert.equal(await (await gateway.bind(g).fetch('/hang', post('a', 'key'))).text(), 'sent');
  });
  assert.equal(seen.length, 1);
});

test("a barrier waits for the predecessor's call", async () => {
  await client.withGrant(job, (g) => leaveInFlight(g, mail));
  await assert.rejects(client.grant(job, { barriers: [new Gateway(url, { barrierWait: 0 })] }), CallInFlight);
  await client.withGrant(job, { barriers: [afterRefusal(url)] }, () => assert.ok(mayAnswer));
});

test("a doubt ends the block's writes, even if it is swallowed", async () => {
  const errors: unknown[] = [];
  const work = client.withGrant(job, async (g) => {
    const view = mail.bind(g);
    for (const path of ['/fail', '/mail']) await view.fetch(path, post('a')).catch((it: unknown) => errors.push(it));
    await view.fetch('/mail');
  });
  await assert.rejects(work, (it) => it instanceof CallInDoubt && it.detail.body === 'timed out' && !!it.call);
  assert.equal(errors.filter((it) => it instanceof CallInDoubt).length, 2);
  assert.deepEqual(lines(), ['POST /fail a', 'GET /mail']);
  await assert.rejects(client.grant(job, { barriers: [mail] }), CallInDoubt);
});

test('an SDK that retries and wraps errors repeats nothing, and hides nothing', async () => {
  const sdk = (g: Grant) => new OpenAI({ apiKey: 'none', baseURL: mail.url, fetch: mail.bind(g).fetch, maxRetries: 1 });
  await assert.rejects(client.withGrant(newJob(), (g) => sdk(g).post('/fail')), CallInDoubt);
  const late = client.withGrant(job, async (g) => {
    await cluster.expire(job, { unaware: true });
    await client.withGrant(job, (next) => sdk(next).post('/mail', { body: { to: 'ada' } }));
    await sdk(g).post('/mail');
  });
  await assert.rejects(late, Superseded);
  assert.deepEqual(lines(), ['POST /fail', 'POST /mail {"to":"ada"}']);
});

test("a loss is found in an error's `detail`, where Stripe's SDK keeps the cause", async () => {
  const late = client.withGrant(job, async (g) => {
    await cluster.revoke(job);
    const detail = await mail.bind(g).fetch('/mail', post('late')).catch((it: unknown) => it);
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

test('the warning of a replayed error has the way out, and no secret', async () => {
  const warnings: string[] = [];
  const collect = ({ message }: Error) => warnings.push(message);
  process.on('warning', collect);
  for (const attempt of [1, 2]) {
    await client.withGrant(job, { task: job, attempt }, (g) =>
      mail.bind(g).fetch('/409?secret', post('secret', 'key')),
    );
  }
  process.off('warning', collect);
  assert.match(warnings.join('\n'), /^.*"jobs\/.*epoch-gateway reopen.*$/);
  assert.doesNotMatch(warnings.join(), /secret/);
});
