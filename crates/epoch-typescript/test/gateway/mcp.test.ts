import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { readFileSync, writeFileSync } from 'node:fs';
import { resolve } from 'node:path';
import { beforeEach, test, type TestContext } from 'node:test';
import { createMCPClient } from '@ai-sdk/mcp';
import { loadMcpTools, MCPAdapter } from '@langchain/mcp-adapters';
import { Client, StreamableHTTPClientTransport } from '@modelcontextprotocol/client';
import { StdioClientTransport } from '@modelcontextprotocol/client/stdio';
import { Client as OldClient } from '@modelcontextprotocol/sdk/client/index.js';
import { StreamableHTTPClientTransport as OldTransport } from '@modelcontextprotocol/sdk/client/streamableHttp.js';
import { CallInDoubt, CallInFlight, currentGrant, type Grant, GrantLost, NotForwarded, Superseded } from 'epochd';
import { fenceTools, Gateway } from 'epochd/gateway';
import { z } from 'zod';
import { setting, until } from '../support/cluster.js';
import { callTool } from './examples.js';
import { runQueued } from './queue.js';
import type { Handler } from './servers.js';
import { client, cluster, folder, gatewayFlags, newJob, serve, startGateway } from './stage.js';

const INFO = { name: 'test', version: '1' };
const SENT = [{ type: 'text', text: 'sent' }];
const REPLAYED = 'REPLAYED: this is the stored result of an earlier call. The tool was not run again.';
const TOOL = { name: 'send', inputSchema: { type: 'object' } };
const QUESTION = { message: 'Send?', requestedSchema: { type: 'object', properties: {} } };
let outbox: string[] = [];
let mayAnswer = false;
let job = '';

interface Call {
  id?: number;
  method: string;
  params?: { arguments?: { to?: string }; inputResponses?: object; task?: object; taskId?: string };
}

/** A mock mail server. Its behaviour depends on the call's recipient. */
async function resultOf({ method, params = {} }: Call): Promise<object> {
  const capabilities = { tools: {}, resources: {}, tasks: { requests: { tools: { call: {} } } } };
  const to = params.arguments?.to ?? '';
  const now = new Date().toISOString();
  const { taskId = randomUUID() } = params;
  const task = { taskId, ttl: null, createdAt: now, lastUpdatedAt: now, pollInterval: 10 };
  if (method === 'initialize') return { protocolVersion: '2025-11-25', capabilities, serverInfo: INFO };
  if (method === 'server/discover') return { supportedVersions: ['2026-07-28'], capabilities, serverInfo: INFO };
  if (method === 'tools/list') return { tools: [TOOL], ttlMs: 0, cacheScope: 'private' };
  if (method === 'resources/read') return { contents: [], ttlMs: 600_000, cacheScope: 'private' };
  if (method === 'tasks/get') return { ...task, status: mayAnswer ? 'completed' : 'working' };
  if (to === 'ask' && !params.inputResponses) {
    return { resultType: 'input_required', inputRequests: { ok: { method: 'elicitation/create', params: QUESTION } } };
  }
  if (to) outbox.push(to);
  if (to === 'slow') await until(() => mayAnswer);
  return params.task ? { task: { ...task, status: 'working' } } : { content: SENT, structuredContent: { to } };
}

const answerCall: Handler = async (request, body, response) => {
  const call = JSON.parse(body || '{}') as Call;
  if (call.id === undefined) return void response.writeHead(body ? 202 : 405).end();
  const isModern = request.headers['mcp-protocol-version'] === '2026-07-28';
  const result = { ...(isModern && { resultType: 'complete' }), ...(await resultOf(call)) };
  const to = call.params?.arguments?.to;
  const answer = to === 'error' ? { error: { code: -32603, message: 'it failed' } } : { result };
  response.writeHead(to === 'crash' ? 500 : 200, { 'content-type': 'application/json' });
  response.end(JSON.stringify({ jsonrpc: '2.0', id: call.id, ...answer }));
};
const server = await serve(answerCall);
const url = `${await startGateway(`${server}/mcp`, '--mcp', '--proof')}/mcp`;
const plainUrl = `${await startGateway(`${server}/mcp`, '--mcp', '--read-only=look')}/mcp`;
/** This gateway names each call after its recipient. */
const namedUrl = `${await startGateway(`${server}/mcp`, '--mcp', '--intent={arguments.to}')}/mcp`;
writeFileSync(`${folder}/headers`, 'X-Key: secret');
const credential = [`--header-file=${folder}/headers`, '--without-certificate=connect'];
const closedUrl = `${await startGateway(`${server}/mcp`, '--mcp', '--proof', ...credential)}/mcp`;
const proof = { proof: true };
const NAME_IT = /"Name each write through a gateway"/;
const BIND_IT = /UsageError.*"Bind each client to its grant"/;

async function oldClient(t: TestContext, at = url) {
  const mail = new OldClient(INFO);
  await mail.connect(new OldTransport(new URL(at)));
  t.after(() => mail.close());
  const send = (args: Record<string, unknown>, signal?: AbortSignal) =>
    fenceTools(mail, { grant: currentGrant() }).callTool({ name: 'send', arguments: args }, undefined, { signal });
  const bind = (grant: Grant) => {
    const bound = fenceTools(mail, { grant });
    return (to: string) => bound.callTool({ name: 'send', arguments: { to } });
  };
  return { mail, send, bind };
}

async function newClient(t: TestContext, at = url) {
  const mail = new Client(INFO, { versionNegotiation: { mode: 'auto' }, capabilities: { elicitation: {} } });
  await mail.connect(new StreamableHTTPClientTransport(new URL(at)));
  t.after(() => mail.close());
  assert.equal(mail.getNegotiatedProtocolVersion(), '2026-07-28');
  const send = (args: Record<string, unknown>, signal?: AbortSignal) =>
    fenceTools(mail, { grant: currentGrant() }).callTool({ name: 'send', arguments: args }, { signal });
  const bind = (grant: Grant) => {
    const bound = fenceTools(mail, { grant });
    return (to: string) => bound.callTool({ name: 'send', arguments: { to } });
  };
  return { mail, send, bind };
}

async function vercelClient(t: TestContext, at = url) {
  const mail = await createMCPClient({ transport: { type: 'http', url: at } });
  t.after(() => mail.close());
  const send = async (args: Record<string, unknown>, abortSignal?: AbortSignal) => {
    const tools = await fenceTools(mail, { grant: currentGrant() }).tools();
    const call = { toolCallId: '1', messages: [], context: {}, abortSignal };
    return (await tools.send?.execute(args, call)) as Record<string, unknown>;
  };
  const bind = (grant: Grant) => {
    const bound = fenceTools(mail, { grant }).tools();
    return async (to: string) => (await bound).send?.execute({ to }, { toolCallId: '1', messages: [], context: {} });
  };
  return { mail, send, bind };
}

/** Aborts a call to `slow` while the server is running it, and then lets the server finish the call. */
async function abandon(call: (signal: AbortSignal) => unknown): Promise<void> {
  const abort = new AbortController();
  const failed = assert.rejects(async () => await call(abort.signal));
  await until(() => outbox.length);
  abort.abort();
  await failed;
  mayAnswer = true;
}

/** Repeats a call until it is not refused as in flight, and returns what the model would read. */
const onceAnswered = (call: () => Promise<unknown>) =>
  until(async () => {
    const text = JSON.stringify(await call());
    return text.includes('CALL_IN_FLIGHT') ? '' : text;
  });

beforeEach(() => {
  [outbox, mayAnswer, job] = [[], false, newJob()];
});

for (const [version, open] of Object.entries({ 'SDK 1': oldClient, 'SDK 2': newClient, Vercel: vercelClient })) {
  test(`${version}: a late call is not run, whether the worker knows of its loss or not`, async (t) => {
    const { mail, send } = await open(t);
    for (const unaware of [true, false]) {
      const work = client.withGrant(job, proof, async () => {
        await send({ to: 'ada' });
        await cluster.expire(job, { unaware });
        if (unaware) await client.withGrant(job, { barriers: [mail] }, () => undefined);
        await send({ to: 'late' });
        outbox.push('went on');
      });
      await assert.rejects(work, unaware ? Superseded : GrantLost);
    }
    assert.deepEqual(outbox, ['ada', 'ada']);
  });

  test(`${version}: an unnamed call is forwarded again, unless it got no answer`, async (t) => {
    const { send } = await open(t);
    const work = client.withGrant(job, proof, async () => {
      await abandon((signal) => send({ to: 'slow', cc: 1 }, signal));
      for (const to of ['ada', 'ada']) await send({ to });
      for (const to of ['error', 'error']) await assert.rejects(send({ to }), /it failed/);
      await send({ cc: 1, to: 'slow' });
    });
    await assert.rejects(work, CallInDoubt);
    assert.deepEqual(outbox, ['slow', 'ada', 'ada', 'error', 'error']);
  });

  test(`${version}: a call needs a name under a task, and a step names one`, async (t) => {
    const { bind } = await open(t, plainUrl);
    // A framework may pass any error to the model, and go on.
    const mailTo = (recipients: string[]) => async (g: Grant) => {
      for (const to of recipients) await bind(g)(to).catch(() => undefined);
    };
    await assert.rejects(client.withGrant(job, { task: job, attempt: 1 }, mailTo(['unnamed'])), NAME_IT);
    const handle = await client.withGrant(job, (g) => g.detach());
    for (const attempt of [1, 2]) await client.withResumed(handle, { step: 1, attempt }, mailTo(['ada']));
    await assert.rejects(client.withResumed(handle, { step: 2 }, mailTo(['bob', 'bob'])), NAME_IT);
    await assert.rejects(client.withResumed(handle, { step: 3 }, mailTo(['bob', 'eve'])), NAME_IT);
    assert.deepEqual(outbox, ['ada', 'bob', 'bob']);
    await client.release(handle);
  });

  test(`${version}: a read-only tool and a resource raise the fence`, async (t) => {
    const { mail, bind } = await open(t, plainUrl);
    const reads = [
      (view: Client) => view.callTool({ name: 'look', arguments: {} }),
      (view: Client) => view.readResource({ uri: 'mail://outbox' }),
    ];
    for (const read of reads) {
      const a = await client.grant(job);
      await bind(a)('first');
      await read(fenceTools(mail as Client, { grant: a }));
      await cluster.expire(job, { unaware: true });
      await client.withGrant(job, async (b): Promise<unknown> => read(fenceTools(mail as Client, { grant: b })));
      await assert.rejects(bind(a)('late'), Superseded);
      await a.release();
      await read(fenceTools(mail as Client, { grant: a }));
    }
    assert.deepEqual(outbox, ['first', 'first']);
  });

  test(`${version}: only a view reads with the gateway's credential`, async (t) => {
    const { mail } = await open(t, closedUrl);
    const read = (reader: Client) => reader.readResource({ uri: 'mail://outbox' });
    await assert.rejects(read(mail as Client), /CERTIFICATE_INVALID/);
    await client.withGrant(job, { proof: true }, (g) => read(fenceTools(mail as Client, { grant: g })));
  });

  test(`${version}: views of one client each send their own grant, and nothing after their block`, async (t) => {
    const { mail, send, bind } = await open(t);
    const endings = await runQueued(mail, (g, name) => {
      const bound = bind(g);
      return () => bound(name);
    });
    assert.deepEqual(endings, ['ok', 'ok', 'Superseded', 'ok']);
    const late = await client.withGrant(job, proof, (g) => bind(g));
    await client.withGrant(job, proof, async () => {
      await assert.rejects(late('late'), GrantLost);
      await send({ to: 'own' });
    });
    assert.deepEqual(outbox, ['a', 'b', 'c', 'own']);
    assert.throws(() => fenceTools(mail), BIND_IT);
    assert.throws(() => fenceTools(mail, { scopePrefix: 'jobs/' } as never), BIND_IT);
  });

  test(`${version}: after a swallowed doubt, no tool runs and the block throws`, async (t) => {
    const { send } = await open(t);
    const work = client.withGrant(job, proof, async () => {
      for (const to of ['crash', 'ada']) await send({ to }).catch((it: unknown) => outbox.push((it as Error).name));
    });
    await assert.rejects(work, (error) => error instanceof CallInDoubt && typeof error.call === 'string');
    assert.deepEqual(outbox, ['crash', 'CallInDoubt', 'CallInDoubt']);
  });

  test(`${version}: a barrier outlasts a gateway's restart, but not a proxy's denial`, async (t) => {
    const faults: (number | 'reset')[] = [];
    const proxy = await serve(async ({ headers, socket }, body, response) => {
      const fault = body ? faults.shift() : 405;
      if (fault === 'reset') return void socket.destroy();
      if (fault) return void response.writeHead(fault).end();
      const answer = await fetch(url, { method: 'POST', headers: headers as Record<string, string>, body });
      response.writeHead(answer.status, { 'content-type': 'application/json' }).end(await answer.text());
    });
    const { mail } = await open(t, proxy);
    faults.push('reset', 502);
    await client.withGrant(job, { barriers: [mail] }, () => assert.equal(faults.length, 0));
    faults.push(403);
    await assert.rejects(client.grant(job, { barriers: [mail] }), /POSTing/);
  });

  test(`${version}: a barrier needs a gateway and a connection`, async (t) => {
    const { mail } = await open(t, server);
    await assert.rejects(client.grant(job, { barriers: [mail] }), /has no barrier/);
    await mail.close();
    await assert.rejects(client.grant(job, { barriers: [mail] }), /not connected/);
  });
}

test('a view has tasks of its own, and a client that could go around it is refused', async (t) => {
  const { mail } = await oldClient(t);
  await using grant = await client.grant(job, proof);
  const ended = await client.withGrant(newJob(), proof, (g) => fenceTools(mail, { grant: g }));
  for (const [to, view] of Object.entries({ ended, held: fenceTools(ended, { grant }), mail, again: ended })) {
    await view.experimental.tasks.callToolStream({ name: 'send', arguments: { to } }).next();
  }
  assert.deepEqual(outbox, ['held']);
  assert.throws(() => fenceTools(mail, { grant: undefined as never }), /not a grant/);
  assert.throws(() => fenceTools({} as never, { grant }), /cannot be fenced/);
  const changed = { toolsFromDefinitions: () => ({}), request: () => undefined };
  assert.throws(() => fenceTools(changed as never, { grant }), /version of @ai-sdk\/mcp.*private member transport/);
  mail.callTool = mail.callTool.bind(mail);
  assert.throws(() => fenceTools(mail, { grant }), /callTool is replaced.*sdk 1/);
});

for (const outputSchema of [undefined, z.object({ to: z.string() })]) {
  test(`Vercel: the model reads of a replay, ${outputSchema ? 'with' : 'without'} an output schema`, async (t) => {
    const { mail } = await vercelClient(t, namedUrl);
    await using grant = await client.grant(job, proof);
    const schemas = { send: { inputSchema: z.object({ to: z.string() }), outputSchema } };
    const { send } = await fenceTools(mail, { grant }).tools({ schemas });
    const call = async (to: string) => {
      const input = { to };
      const output = await send.execute(input, { toolCallId: '1', messages: [], context: {} });
      return JSON.stringify(await send.toModelOutput?.({ toolCallId: '1', input, output: output as never }));
    };
    const read = [await call('ada'), await call('ada'), await call('bob')];
    assert.deepEqual(read.map((text) => text.includes(REPLAYED)), [false, true, false]);
    assert.deepEqual(outbox, ['ada', 'bob']);
  });
}

test("LangChain: a view's tools carry its grant, and the model reads of a replay", async (t) => {
  process.env.LANGSMITH_TRACING = process.env.LANGCHAIN_TRACING_V2 = 'false';
  const adapter = new MCPAdapter({ servers: { mail: { url: namedUrl } } });
  t.after(() => adapter.close());
  await using grant = await client.grant(job, proof);
  const mail = (await adapter.getClient('mail')) ?? assert.fail();
  const [send = assert.fail()] = await loadMcpTools('mail', fenceTools(mail, { grant }));
  const call = async (signal?: AbortSignal) => {
    const toolCall = { type: 'tool_call', id: '1', name: 'send', args: { to: 'slow' } };
    return ((await send.invoke(toolCall, { signal })) as { content: unknown }).content;
  };
  await abandon(call);
  assert.ok((await onceAnswered(call)).includes(REPLAYED));
  assert.deepEqual(outbox, ['slow']);
});

test('each round of a call has its own proof, and a loss during the question stops it', async (t) => {
  const { mail, send } = await newClient(t);
  mail.setRequestHandler('elicitation/create', async () => {
    if (outbox.length > 0) await cluster.revoke(job);
    return { action: 'accept', content: {} };
  });
  const work = client.withGrant(job, proof, async () => {
    assert.deepEqual((await send({ to: 'ask' })).content, SENT);
    await send({ to: 'ask' });
  });
  await assert.rejects(work, GrantLost);
  assert.deepEqual(outbox, ['ask']);
});

test('a call that has started a task is in doubt until the result is fetched', async (t) => {
  const { mail } = await oldClient(t);
  const run = async (to: string, last = 'result') => {
    const { tasks } = fenceTools(mail, { grant: currentGrant() }).experimental;
    const steps = tasks.callToolStream({ name: 'send', arguments: { to } }, undefined, { task: {} });
    for await (const step of steps) if (step.type === last) return true;
    return false;
  };
  const work = client.withGrant(job, proof, async () => {
    assert.ok(await run('left', 'taskCreated'));
    mayAnswer = true;
    await run('ada');
    // The gateway refuses an equal call as in flight until it has seen the task's end itself.
    await until(() => run('ada'));
    await run('left');
  });
  await assert.rejects(work, CallInDoubt);
  assert.deepEqual(outbox, ['left', 'ada', 'ada']);
});

test('the example calls its tool', async () => {
  assert.deepEqual(await callTool(plainUrl), SENT);
});

test('an unchanged stdio server is fenced', async (t) => {
  const program = resolve('node_modules/@modelcontextprotocol/server-filesystem/dist/index.js');
  const args = ['stdio', ...gatewayFlags(), '--', process.execPath, program, folder];
  const files = new Client(INFO);
  const command = setting('EPOCH_GATEWAY_BIN');
  await files.connect(new StdioClientTransport({ command, args, env: cluster.env, stderr: 'ignore' }));
  t.after(() => files.close());
  await files.listTools();
  const path = `${folder}/report`;
  const write = (grant: Grant, content: string) =>
    fenceTools(files, { grant }).callTool({ name: 'write_file', arguments: { path, content } });
  const work = client.withGrant(job, { barriers: [files] }, async (g) => {
    await cluster.expire(job, { unaware: true });
    await client.withGrant(job, (next) => write(next, 'by the successor'));
    await write(g, 'late');
  });
  await assert.rejects(work, Superseded);
  assert.equal(readFileSync(path, 'utf8'), 'by the successor');
});

test('a refused call follows to the next epoch, if a step beside it was retried', async (t) => {
  const handle = await client.withGrant(job, (g) => g.detach());
  const beside = (attempt: number) =>
    client.withResumed(handle, { step: 2, attempt, besideFrom: 1, barriers: [new Gateway(namedUrl)] }, () => undefined);
  let calls = 0;
  const overtaken: typeof fetch = async (to, init) => {
    if (typeof init?.body === 'string' && init.body.includes('tools/call') && ++calls === 1) await beside(2);
    return fetch(to, init);
  };
  const mail = new Client(INFO);
  await mail.connect(new StreamableHTTPClientTransport(new URL(namedUrl), { fetch: overtaken }));
  t.after(() => mail.close());
  await beside(1);
  await client.withResumed(handle, { step: 1 }, (grant) =>
    fenceTools(mail, { grant }).callTool({ name: 'send', arguments: { to: 'ada' } }),
  );
  assert.deepEqual([calls, outbox], [2, ['ada']]);
  await client.release(handle);
});

test("a step's retry waits for its earlier attempt's call, and gets the replay", async (t) => {
  const at = `${await startGateway(`${server}/mcp`, '--mcp')}/mcp`;
  const { bind } = await newClient(t, at);
  const handle = await client.withGrant(job, (g) => g.detach());
  const stuck = await client.resume(handle, { step: 1, attempt: 1 });
  const call = bind(stuck)('slow');
  await until(() => outbox.length);
  const retry = client.withResumed(handle, { step: 1, attempt: 2 }, (g) => bind(g)('slow'));
  await until(async () => /CALL_IN_FLIGHT.* [1-9]/.test(await (await fetch(new URL('/.epoch/metrics', at))).text()));
  mayAnswer = true;
  await call;
  assert.match(JSON.stringify(await retry), /REPLAYED/);
  assert.deepEqual(outbox, ['slow']);
  await client.release(handle);
});

test("a step that catches its call's abort fails, unless it gets the answer", async (t) => {
  const { send } = await newClient(t, plainUrl);
  const handle = await client.withGrant(job, (g) => g.detach());
  const abandonCall = () => abandon((signal) => send({ to: 'slow' }, signal));
  const asBlock = () => client.withResumed(handle, { step: 1, attempt: 1 }, abandonCall);
  const withDisposal = async () => {
    await using g = await client.resume(handle, { step: 2, attempt: 1 });
    await g.run(abandonCall);
  };
  for (const [index, step] of [asBlock, withDisposal].entries()) {
    await assert.rejects(step, (error) => error instanceof CallInFlight && /"send" got no answer/.test(error.message));
    const retry = client.withResumed(handle, { step: index + 1, attempt: 2 }, () => send({ to: 'slow' }));
    assert.match(JSON.stringify(await retry), /REPLAYED/);
    assert.deepEqual(outbox, ['slow']);
    [outbox, mayAnswer] = [[], false];
  }
  await client.withResumed(handle, { step: 3, attempt: 1 }, async () => {
    await abandonCall();
    await send({ to: 'slow' });
  });
  assert.deepEqual(outbox, ['slow']);
  await client.release(handle);
});

const FRAMEWORKS = {
  'passed that error to the model': () => 'the tool has failed',
  'thrown an error of its own': () => Promise.reject(new Error('the tool has failed')),
};

for (const [handling, caught] of Object.entries(FRAMEWORKS)) {
  test(`a step fails with its call's refusal, even if a framework has ${handling}`, async (t) => {
    const outage = new AbortController();
    // The gateway must keep no connection, or it could not tell whether a call has arrived.
    const answerOnce: Handler = (request, body, to) => answerCall(request, body, to.setHeader('connection', 'close'));
    const upstream = await serve(answerOnce, outage.signal);
    const { bind } = await vercelClient(t, `${await startGateway(`${upstream}/mcp`, '--mcp', '--repeatable')}/mcp`);
    const handle = await client.withGrant(job, (g) => g.detach());
    const step = client.withResumed(handle, { step: 1, attempt: 1 }, async (g) => {
      const send = bind(g);
      await send('ada');
      outage.abort();
      return send('bob').catch(caught);
    });
    await assert.rejects(step, NotForwarded);
    assert.deepEqual(outbox, ['ada']);
    await client.release(handle);
  });
}

test('a retry that meets the call of a replaced attempt in flight gets its result', async (t) => {
  const { bind, send } = await newClient(t, namedUrl);
  const stuck = await client.grant(job, { ...proof, task: job, attempt: 1 });
  const call = bind(stuck)('slow');
  await until(() => outbox.length);
  await client.withGrant(job, { ...proof, task: job, attempt: 2 }, async () => {
    assert.match(JSON.stringify(await send({ to: 'slow' })), /CALL_IN_FLIGHT/);
    mayAnswer = true;
    await call;
    assert.match(JSON.stringify(await send({ to: 'slow' })), /REPLAYED/);
  });
  assert.deepEqual(outbox, ['slow']);
});
