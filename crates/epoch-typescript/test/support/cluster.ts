// Starts real nodes on free loopback ports. Each node is a process that a test can stop or kill.

import { type ChildProcess, execFile, execFileSync, spawn } from 'node:child_process';
import { randomInt } from 'node:crypto';
import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { createConnection, createServer } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { promisify } from 'node:util';

export const run = promisify(execFile);
export const IS_LONG = process.env.EPOCHD_LONG === '1';

export function setting(name: string): string {
  const value = process.env[name];
  if (!value) throw new Error(`${name} is not set: run the tests with \`npm test\``);
  return value;
}

/** Creates a gateway's SQLite ledger, and returns its path. */
export function newLedger(path: string): string {
  execFileSync(setting('EPOCH_GATEWAY_BIN'), ['init', `--ledger=${path}`]);
  return path;
}

/** Polls until `probe` returns a truthy value without throwing. It gives up after a minute. */
export async function until<T>(probe: () => T | Promise<T>): Promise<NonNullable<T>> {
  let cause: unknown;
  const end = performance.now() + 60_000;
  while (performance.now() < end) {
    try {
      const result = await probe();
      if (result) return result;
    } catch (error) {
      cause = error;
    }
    await sleep(20);
  }
  throw new Error(`never true: ${probe.toString()}`, { cause });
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

export async function untilListening(address: string): Promise<void> {
  const [host, port] = address.split(':');
  await until(() => {
    const socket = createConnection(Number(port), host);
    return once(socket, 'connect').finally(() => socket.destroy());
  });
}

export class Nodes {
  readonly folder = mkdtempSync(join(tmpdir(), 'epochd-nodes-'));
  readonly endpoints: string[] = [];
  /** The variables with which a client or `epochctl` finds the cluster. */
  readonly env: Record<string, string> = {};
  readonly #processes = new Map<number, ChildProcess>();
  #firstAdminAddress = '';
  #dataFolder = this.folder;
  #variables: Record<string, string> = {};

  /**
   * Starts `count` nodes. `init` has extra arguments for `epochd init`, and `variables` are set for `epochd serve`.
   */
  static async start(count = 1, init: string[] = [], variables: Record<string, string> = {}): Promise<Nodes> {
    const nodes = new Nodes();
    nodes.#variables = variables;
    process.once('exit', () => nodes.stop());
    const free = await freeAddresses(3 * count);
    nodes.endpoints.push(...free.splice(0, count));
    nodes.#firstAdminAddress = free[1] ?? '';
    const members = nodes.endpoints.map((client, at) => `--node=${at + 1}=${client},${free.splice(0, 2).join()}`);
    await run(setting('EPOCHD_BIN'), ['init', '--open', `--out=${nodes.folder}`, ...members, ...init]);
    nodes.env.EPOCHCTL_ENDPOINTS = nodes.endpoints.join();
    if (init.includes('--dev-certs')) nodes.env.EPOCHCTL_CA = join(nodes.folder, 'client-ca.pem');
    for (let node = 1; node <= count; node++) nodes.serve(node);
    await until(() => nodes.epochctl('revoke', '--free', 'ready'));
    return nodes;
  }

  serve(node: number): void {
    const args = ['serve', `--data-dir=${this.#dataFolder}/node${node}`];
    const env = { ...process.env, ...this.#variables };
    this.#processes.set(node, spawn(setting('EPOCHD_BIN'), args, { env, stdio: 'ignore' }));
  }

  signal(node: number, signal: NodeJS.Signals): void {
    this.#processes.get(node)?.kill(signal);
  }

  async kill(node: number): Promise<void> {
    const child = this.#processes.get(node);
    if (child?.kill('SIGKILL')) await once(child, 'exit');
  }

  /** Replaces the cluster with a restore of `backup`, on the same addresses. */
  async restore(backup: string): Promise<void> {
    const numbers = [...this.#processes.keys()];
    await Promise.all(numbers.map((node) => this.kill(node)));
    this.#dataFolder = `${backup}.restored`;
    const options = [`--root-key=${this.folder}/root-key.json`, '--drop-tokens=none', `--out=${this.#dataFolder}`];
    await run(setting('EPOCHD_BIN'), ['restore', backup, ...options]);
    for (const node of numbers) this.serve(node);
  }

  /** Runs `epochctl` against the cluster, and returns its standard output. */
  async epochctl(...args: string[]): Promise<string> {
    return (await run(setting('EPOCHCTL_BIN'), args, { env: this.env })).stdout;
  }

  /** Sends a GET to a node without TLS, and returns the JSON answer. */
  async get(path: string, node = 1): Promise<Record<string, unknown>> {
    const response = await fetch(`http://${this.endpoints[node - 1] ?? ''}${path}`);
    if (!response.ok) throw new Error(await response.text());
    return (await response.json()) as Record<string, unknown>;
  }

  /** Fetches the first node's metrics, without TLS. */
  async metrics(): Promise<string> {
    return (await fetch(`http://${this.#firstAdminAddress}/metrics`)).text();
  }

  stop(): void {
    for (const child of this.#processes.values()) child.kill('SIGKILL');
    rmSync(this.folder, { recursive: true, force: true, maxRetries: 5 });
  }
}
