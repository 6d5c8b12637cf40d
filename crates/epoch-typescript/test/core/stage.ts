// Starts one node for a test file, and runs test programs against it.

import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { createInterface } from 'node:readline';
import { after, type TestContext } from 'node:test';
import { fileURLToPath } from 'node:url';
import { connect, type ConnectOptions, type Grant, type GrantLost } from 'epochd';
import { Nodes, until } from '../support/cluster.js';
import { Proxy } from '../support/proxy.js';

export const nodes = await Nodes.start();
export const { endpoints } = nodes;
export const client = connect({ endpoints, ttl: '10m', barriers: [] });
/** The command that runs the programs, such as `deno run -A`. */
export const RUNTIME = process.env.EPOCHD_TEST_RUNTIME?.split(' ') ?? [process.execPath];

after(async () => {
  await client.close();
  nodes.stop();
});

export const stateOf = (scope: string) => nodes.get(`/v1/scope?scope=${encodeURIComponent(scope)}`);
export const queued = (scope: string, count: number) => until(async () => (await stateOf(scope)).waiting === count);
export const sessionsOf = async (holder: string) =>
  (await nodes.get(`/v1/sessions?holder=${holder}`)).sessions as unknown[];
export const program = (name: string) => fileURLToPath(new URL(`programs/${name}.js`, import.meta.url));

export async function proxied(t: TestContext, options: ConnectOptions = {}) {
  const proxy = await Proxy.start(t, endpoints[0]);
  return { proxy, behind: connect({ endpoints: proxy.endpoint, ttl: '10m', barriers: [], ...options }) };
}

/** Waits for the signal's event, without polling the grant. */
export async function lossOf({ signal }: Grant): Promise<GrantLost> {
  if (!signal.aborted) await once(signal, 'abort', { signal: AbortSignal.timeout(60_000) });
  return signal.reason as GrantLost;
}

export function launch(t: TestContext, args: string[], env = nodes.env) {
  const [command = '', ...options] = RUNTIME;
  const child = spawn(command, [...options, ...args], { env: { ...process.env, NO_COLOR: '1', ...env } });
  t.after(() => child.kill('SIGKILL'));
  const lines: string[] = [];
  let errors = '';
  createInterface(child.stdout).on('line', (line) => lines.push(line));
  child.stderr.on('data', (piece) => (errors += String(piece)));
  const closed = once(child, 'close', { signal: AbortSignal.timeout(120_000) });
  return {
    child,
    said: (line: string) => until(() => lines.includes(line) || Promise.reject(new Error(errors))),
    ended: closed.then(() => ({ code: child.exitCode, lines, errors })),
  };
}
