// Real nodes with permissions, on free loopback ports.

import { type ChildProcess, execFileSync, spawn } from 'node:child_process';
import { randomInt } from 'node:crypto';
import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { openSync, readFileSync } from 'node:fs';
import { createServer } from 'node:net';
import { setTimeout as sleep } from 'node:timers/promises';

export function setting(name: string): string {
  const value = process.env[name];
  if (!value) throw new Error(`${name} is not set: run scripts/test script::browser`);
  return value;
}

/** Polls until `probe` succeeds. It gives up after a minute. */
export async function until<T>(probe: () => Promise<T>): Promise<T> {
  const end = performance.now() + 60_000;
  for (;;) {
    try {
      return await probe();
    } catch (error) {
      if (performance.now() > end) throw error;
      await sleep(50);
    }
  }
}

/**
 * Claims a block of 20 ports until the process ends, as `Ports` in the drills' launcher does. The ports are below
 * the kernel's ephemeral range, so no other socket takes one before its server listens. They are above 10080,
 * the highest port that browsers and `fetch` refuse.
 */
export async function freeAddresses(count: number): Promise<string[]> {
  for (let tries = 1; ; tries++) {
    const first = 10_100 + 20 * randomInt(1090);
    const ports = Array.from({ length: count }, (_, index) => first + index);
    const claim = createSocket('udp4').unref();
    try {
      await once(claim.bind(first + 19, '127.0.0.1'), 'listening');
      for (const port of ports) {
        const server = createServer().listen(port, '127.0.0.1');
        await once(server, 'listening');
        await once(server.close(), 'close');
      }
      return ports.map((port) => `127.0.0.1:${port}`);
    } catch (error) {
      claim.close();
      if (tries === 200) throw error;
    }
  }
}

export class Cluster {
  readonly token: string;
  private readonly processes: ChildProcess[];

  /** `addresses` has each node's client, peer and admin address, in that order. */
  private constructor(
    private readonly addresses: string[][],
    private readonly scheme: 'http' | 'https',
  ) {
    const folder = scheme === 'https' ? 'secure' : 'cluster';
    const tls = scheme === 'https' ? ['--dev-certs'] : [];
    const epochd = setting('EPOCHD_BIN');
    const nodes = addresses.map((own, index) => `--node=${index + 1}=${own.join()}`);
    execFileSync(epochd, ['init', `--out=${folder}`, '--operator=ops', ...tls, ...nodes], { stdio: 'pipe' });
    this.token = readFileSync(`${folder}/operator.token`, 'utf8').trim();
    this.processes = addresses.map((_, index) => {
      const log = openSync(`${setting('UI_OUTPUT')}/${folder}-node${index + 1}.log`, 'w');
      const stdio = ['ignore' as const, log, log];
      return spawn(epochd, ['serve', `--data-dir=${folder}/node${index + 1}`], { stdio });
    });
    process.on('exit', () => {
      for (const node of this.processes) node.kill('SIGKILL');
    });
  }

  /** Creates three nodes in the current folder. Node 1 leads. */
  static async start(): Promise<Cluster> {
    const free = await freeAddresses(9);
    const cluster = new Cluster([0, 3, 6].map((first) => free.slice(first, first + 3)), 'http');
    await cluster.call('/v1/leader/transfer', { node: 1 });
    return cluster;
  }

  /** Creates one node that serves TLS. Only its page and its token are of use. */
  static async startWithTls(): Promise<Cluster> {
    return new Cluster([await freeAddresses(3)], 'https');
  }

  pageUrl(node: number): string {
    return `${this.scheme}://${this.addresses[node - 1][2]}/ui`;
  }

  signal(node: number, signal: NodeJS.Signals): void {
    this.processes[node - 1].kill(signal);
  }

  /** Runs `epochctl` as the operator, and returns its output. */
  epochctl(...args: string[]): string {
    const endpoints = this.addresses.map(([client]) => client).join();
    const env = { EPOCHCTL_ENDPOINTS: endpoints, EPOCHCTL_TOKEN_FILE: 'cluster/operator.token' };
    return execFileSync(setting('EPOCHCTL_BIN'), args, { env, encoding: 'utf8', stdio: 'pipe' });
  }

  post(path: string, body: object, token = this.token): Promise<Response> {
    const headers = { authorization: `Bearer ${token}` };
    const request = { method: 'POST', headers, body: JSON.stringify(body) };
    return fetch(`http://${this.addresses[0][0]}${path}`, request);
  }

  /**
   * Waits for a scope until the process ends. An election or `fetch`'s 5-minute limit can end the
   * call, so it is repeated.
   */
  async keepWaiting(request: object): Promise<never> {
    for (;;) {
      await this.post('/v1/acquire', request)
        .then((reply) => reply.text())
        .catch(() => undefined);
      await sleep(1000);
    }
  }

  /** Makes a call as the operator, and repeats it until it succeeds. */
  call<T>(path: string, body: object): Promise<T> {
    return until(async () => {
      const reply = await this.post(path, body);
      if (!reply.ok) throw new Error(`${path}: ${await reply.text()}`);
      return (await reply.json()) as T;
    });
  }
}
