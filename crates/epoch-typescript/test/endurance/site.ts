// Starts the servers of a long run: three nodes, PostgreSQL, and gateways in front of an upstream that cannot
// fence.

import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { createServer, type IncomingMessage } from 'node:http';
import type { AddressInfo } from 'node:net';
import type { TestContext } from 'node:test';
import { Server, sql } from '../postgres/server.js';
import { IS_LONG, Nodes, setting, until } from '../support/cluster.js';

export const LONG_RUN = { skip: !IS_LONG && 'takes minutes: set EPOCHD_LONG=1', timeout: 3_600_000 };

export function wholeSetting(name: string, fallback: number): number {
  const text = process.env[name];
  if (!text) return fallback;
  if (!/^[1-9]\d*$/.test(text)) throw new Error(`${name} is ${JSON.stringify(text)}; give a whole number above 0`);
  return Number(text);
}

/** Further environment variables. */
interface Variables {
  nodes?: Record<string, string>;
  /** The variables for PostgreSQL and the gateways. */
  guards?: Record<string, string>;
}

export class Site {
  readonly #stops: (() => unknown)[] = [];

  private constructor(
    readonly nodes: Nodes,
    readonly postgres: Server,
    readonly pin: string,
    readonly variables: Variables,
  ) {}

  /** Starts the servers, and stops them when the test ends. */
  static async start(t: TestContext, variables: Variables = {}): Promise<Site> {
    // Use a long election time-out, because the run keeps every core busy, and that must not cause elections.
    const nodes = await Nodes.start(3, [], { EPOCHD_ELECTION_MS: '2000', ...variables.nodes });
    const pin = await nodes.epochctl('key', 'pin', `--root=${nodes.folder}/root-key.json`);
    const site = new Site(nodes, await Server.start(undefined, variables.guards), pin.trim(), variables);
    site.atEnd(() => nodes.stop());
    site.atEnd(() => site.postgres.stop());
    t.after(async () => {
      for (const stop of site.#stops.reverse()) await stop();
    });
    await site.admin('CREATE ROLE app LOGIN; CREATE ROLE gateway LOGIN; CREATE ROLE keeper');
    return site;
  }

  /** Registers `stop` to run when the test ends. The functions run in reverse order of registration. */
  atEnd(stop: () => unknown): void {
    this.#stops.push(stop);
  }

  killAtEnd<Child extends ChildProcess>(child: Child): Child {
    this.atEnd(() => child.kill('SIGKILL') && once(child, 'exit'));
    return child;
  }

  admin(text: string): Promise<unknown[]> {
    return sql(this.postgres.url('admin'), text);
  }

  async installGuard(database: string, ...flags: string[]): Promise<void> {
    const url = this.postgres.url('admin', database);
    await this.nodes.epochctl('guard', 'install', `--database=${url}`, `--pin=${this.pin}`, '--owner=keeper', ...flags);
  }

  /** Returns the gateway's URL. Its upstream passes each request to `onWrite`. */
  async startGateway(flags: string[], onWrite: (request: IncomingMessage) => void): Promise<string> {
    const upstream = createServer({ keepAliveTimeout: 0 }, (request, response) => {
      onWrite(request);
      response.end('done');
    });
    await once(upstream.listen(0, '127.0.0.1'), 'listening');
    this.atEnd(() => upstream.close().closeAllConnections());
    const { port } = upstream.address() as AddressInfo;
    const args = ['--listen=127.0.0.1:0', `--upstream=http://127.0.0.1:${port}`, `--pin=${this.pin}`, ...flags];
    const env = { ...this.nodes.env, ...this.variables.guards };
    const { stderr } = this.killAtEnd(
      spawn(setting('EPOCH_GATEWAY_BIN'), args, { env, stdio: ['ignore', 'ignore', 'pipe'] }),
    );
    let log = '';
    stderr.on('data', (data) => (log += String(data)));
    const url = await until(() => {
      const address = /"address":"([^"]+)"/.exec(log)?.[1];
      if (!address) throw new Error(`the gateway does not listen: ${log}`);
      return `http://${address}`;
    });
    stderr.removeAllListeners('data').resume();
    await until(async () => (await fetch(`${url}/.epoch/readyz`)).ok);
    return url;
  }
}
