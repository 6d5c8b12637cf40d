// Makes the calls of `tests/guesses.txt`. `tests/system/gateway/guesses.rs` parses that file and checks the results.

import { readFileSync, writeFileSync } from 'node:fs';
import { test } from 'node:test';
import { setImmediate } from 'node:timers/promises';
import { Client, StreamableHTTPClientTransport } from '@modelcontextprotocol/client';
import { connect, type Grant, IntentReused, withAttempt } from 'epochd';
import { fenceTools, Gateway } from 'epochd/gateway';
import { warningsWith } from '../support/warnings.js';

interface Call {
  content: string;
  intent: string | null;
  header: [string, string] | null;
  loses_request: boolean;
  loses_answer: boolean;
}

interface Row {
  id: string;
  is_tool: boolean;
  has_task: boolean;
  route: string;
  attempts: { scope: string; calls: Call[] }[][];
}

const MARKS = { '(guess)': 'an intent of your own', '(again)': 'epoch-gateway reopen' };
const TIME_OUT = new Error('timed out');
const file = process.env.EPOCHD_TEST_GUESSES ?? '';
let current: Call | undefined;

function lossy<A extends unknown[], R>(send: (...args: A) => Promise<R>) {
  return async (...args: A) => {
    if (!current?.loses_request && !current?.loses_answer) return send(...args);
    if (current.loses_answer) await send(...args).catch(() => undefined);
    throw TIME_OUT;
  };
}

function wordOf(isError: unknown, isReplay: unknown): string {
  const word = isError ? 'error' : 'ok';
  return isReplay ? word.toUpperCase() : word;
}

function wordOfError(error: unknown): string {
  if (error === TIME_OUT) return 'lost';
  if (error instanceof IntentReused) return 'reused';
  if (!String(error).includes('as the row says')) throw error;
  return wordOf(true, String(error).includes('REPLAYED'));
}

async function toldBy(send: () => Promise<string>): Promise<string> {
  const before = Object.entries(MARKS).map(([mark, text]) => ({ mark, text, count: warningsWith(text) }));
  const word = await send().catch(wordOfError);
  // A warning is emitted in a later tick.
  await setImmediate();
  return word + before.map(({ mark, text, count }) => mark.repeat(warningsWith(text) - count)).join('');
}

test('the calls of the shared table', { skip: !file && 'scripts/test gateway::guesses runs it' }, async (t) => {
  const plan = JSON.parse(readFileSync(file, 'utf8')) as Record<'endpoints' | 'http' | 'tools', string> & { rows: Row[] };
  const client = connect({ endpoints: plan.endpoints, ttl: '10m' });
  const gateway = new Gateway(plan.http, { fetch: lossy(fetch) });
  const tools = new Client({ name: 'test', version: '1' }, { versionNegotiation: { mode: 'auto' } });
  await tools.connect(new StreamableHTTPClientTransport(new URL(plan.tools)));
  t.after(() => tools.close());
  Object.assign(tools, { request: lossy(tools.request.bind(tools)) });

  async function send(grant: Grant, row: Row, call: Call): Promise<string> {
    current = call;
    const content = { row: row.id, content: call.content };
    const intent = call.intent === 'task' ? grant.taskIntent('step') : call.intent;
    if (row.is_tool) {
      const params = { name: row.route, arguments: content, _meta: intent ? { 'epochd/intent': intent } : {} };
      const { isError, _meta: marks = {} } = await fenceTools(tools, { grant }).callTool(params);
      const reason = marks['epochd/reason'];
      if (typeof reason === 'string') return reason.replace('INTENT_REUSED', 'reused');
      return wordOf(isError, marks['epochd/replayed']);
    }
    const headers = new Headers(call.header ? [call.header] : []);
    if (intent) headers.set('Idempotency-Key', intent);
    const init = { method: 'POST', body: JSON.stringify(content), headers };
    const response = await gateway.bind(grant).fetch(`/${row.route}`, init);
    return wordOf(!response.ok, response.headers.has('idempotent-replayed'));
  }

  const told = [];
  for (const row of plan.rows) {
    const words: string[] = [];
    for (const [index, blocks] of row.attempts.entries()) {
      const work = async () => {
        for (const { scope, calls } of blocks) {
          await client.withGrant(scope, async (grant) => {
            for (const call of calls) words.push(await toldBy(() => send(grant, row, call)));
          });
        }
      };
      await (row.has_task ? withAttempt({ task: row.id, attempt: index + 1 }, work) : work());
    }
    told.push(words);
  }
  writeFileSync(file, JSON.stringify(told));
});
