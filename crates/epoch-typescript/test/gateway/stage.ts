// A real cluster and real gateways, in front of upstreams that cannot fence.

import { spawn } from 'node:child_process';
import { randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { createServer, type IncomingMessage, type ServerResponse } from 'node:http';
import type { AddressInfo } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { text } from 'node:stream/consumers';
import { after } from 'node:test';
import { connect } from 'epochd';
import { startCluster } from 'epochd/testing';
import { setting, until } from '../support/cluster.js';

export const cluster = await startCluster();
export const client = connect({ ttl: '10m' });
export const folder = mkdtempSync(join(tmpdir(), 'epochd-gateway-'));
export const newJob = () => `jobs/${randomUUID()}`;
export const gatewayFlags = () => [`--ledger=${folder}/${randomUUID()}.db`, '--scope-prefix=jobs/', '--wait=0s'];

const stops: (() => unknown)[] = [];
after(async () => {
  for (const stop of stops) await stop();
  await cluster.stop();
  rmSync(folder, { recursive: true });
});

type Handler = (request: IncomingMessage, body: string, response: ServerResponse) => Promise<void>;

export async function serve(handle: Handler): Promise<string> {
  const server = createServer((request, response) => void text(request).then((it) => handle(request, it, response)));
  await once(server.listen(0, '127.0.0.1').unref(), 'listening');
  server.on('connection', (socket) => socket.unref());
  stops.push(() => server.close().closeAllConnections());
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
}

export async function startGateway(upstream: string, ...flags: string[]): Promise<string> {
  const args = ['--listen=127.0.0.1:0', `--upstream=${upstream}`, ...gatewayFlags(), ...flags];
  const child = spawn(setting('EPOCH_GATEWAY_BIN'), args, { env: cluster.env, stdio: ['ignore', 'ignore', 'pipe'] });
  process.once('exit', () => child.kill('SIGKILL'));
  stops.push(() => child.kill('SIGKILL') && once(child, 'exit'));
  let log = '';
  child.stderr.on('data', (data) => (log += String(data)));
  const url = `http://${await until(() => /"address":"([^"]+)"/.exec(log)?.[1])}`;
  await until(async () => (await fetch(`${url}/.epoch/readyz`)).ok);
  return url;
}
