// Starts gateways and their upstreams, and stops them after the test file's last test.

import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { createServer, type IncomingMessage, type ServerResponse } from 'node:http';
import type { AddressInfo } from 'node:net';
import { text } from 'node:stream/consumers';
import { after } from 'node:test';
import { setting, until } from '../support/cluster.js';

const stops: (() => unknown)[] = [];
after(async () => {
  for (const stop of stops) await stop();
});

export type Handler = (request: IncomingMessage, body: string, response: ServerResponse) => Promise<void>;

/** The server stops listening when `signal` aborts. */
export async function serve(handle: Handler, signal?: AbortSignal): Promise<string> {
  const server = createServer((request, response) => void text(request).then((it) => handle(request, it, response)));
  await once(server.listen({ port: 0, host: '127.0.0.1', signal }).unref(), 'listening');
  server.on('connection', (socket) => socket.unref());
  stops.push(() => server.close().closeAllConnections());
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
}

export async function startGatewayWith(env: Record<string, string>, flags: string[]): Promise<string> {
  const args = ['--listen=127.0.0.1:0', ...flags];
  const child = spawn(setting('EPOCH_GATEWAY_BIN'), args, { env, stdio: ['ignore', 'ignore', 'pipe'] });
  process.once('exit', () => child.kill('SIGKILL'));
  stops.push(() => child.kill('SIGKILL') && once(child, 'exit'));
  let log = '';
  child.stderr.on('data', (data) => (log += String(data)));
  const url = `http://${await until(() => /"address":"([^"]+)"/.exec(log)?.[1])}`;
  await until(async () => (await fetch(`${url}/.epoch/readyz`)).ok);
  return url;
}
