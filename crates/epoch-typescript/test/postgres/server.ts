// A PostgreSQL server of the test's own, and PgBouncer in front of it.
// The program `launch-postgres` runs them. Its `--help` has the commands.

import { type ChildProcessByStdio, execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { join } from 'node:path';
import { createInterface } from 'node:readline';
import type { Readable, Writable } from 'node:stream';
import pg from 'pg';
import { setting } from '../support/cluster.js';

/** What the launcher prints when a server or a pooler is ready. */
interface Ready {
  folder: string;
  port: number;
  programs: string;
}

/** Makes the server keep the text of every statement, for a database that creates the extension. */
const STATISTICS = ['--set=shared_preload_libraries=pg_stat_statements', '--set=pg_stat_statements.track=all'];

export class Server {
  readonly #launcher: ChildProcessByStdio<Writable, Readable, null>;
  readonly #lines: AsyncIterator<string>;
  readonly #poolers: Ready[] = [];
  #postgres!: Ready;

  private constructor(flags: string[], variables: Record<string, string>) {
    // Debian installs PgBouncer in /usr/sbin.
    const env = { ...process.env, ...variables, PATH: `${process.env.PATH ?? ''}:/usr/sbin` };
    const args = ['--superuser=admin', '--tcp', ...STATISTICS, ...flags];
    this.#launcher = spawn(setting('LAUNCH_POSTGRES_BIN'), args, { env, stdio: ['pipe', 'pipe', 'inherit'] });
    this.#lines = createInterface(this.#launcher.stdout)[Symbol.asyncIterator]();
  }

  /** Starts a server. With `primary`, the server starts as a standby copy of `primary`, and is then promoted. */
  static async start(primary?: Server, variables: Record<string, string> = {}): Promise<Server> {
    const server = new Server(primary ? [`--standby-of=${address(primary.#postgres)}`] : [], variables);
    server.#postgres = await server.#ready();
    if (primary) await sql(server.url('admin'), 'SELECT pg_promote()');
    return server;
  }

  url(user = 'app', database = 'postgres'): string {
    return `postgresql://${user}@${address(this.#postgres)}/${database}`;
  }

  /** Blocks the event loop until the statement is done. */
  runBlocking(text: string): void {
    const psql = join(this.#postgres.programs, 'psql');
    execFileSync(psql, ['-Xc', text, this.url('admin')], { env: { PATH: process.env.PATH } });
  }

  /** What the server and its poolers have logged. */
  log(): string {
    return [this.#postgres, ...this.#poolers].map(({ folder }) => readFileSync(join(folder, 'log'), 'utf8')).join('');
  }

  /** Returns the URL of a new pooler in transaction mode. */
  async pgbouncer(): Promise<string> {
    this.#launcher.stdin.write('pgbouncer app min_pool_size=3\n');
    const pooler = await this.#ready();
    this.#poolers.push(pooler);
    return `postgresql://app@${address(pooler)}/postgres`;
  }

  async stop(): Promise<void> {
    if (this.#launcher.kill()) await once(this.#launcher, 'exit');
  }

  async #ready(): Promise<Ready> {
    const line = await this.#lines.next();
    if (line.done) throw new Error('launch-postgres has failed: see its stderr');
    return JSON.parse(line.value) as Ready;
  }
}

function address({ port }: Ready): string {
  return `127.0.0.1:${port}`;
}

/** Runs a statement on a new connection, and returns the first column of its rows. */
export async function sql(url: string, text: string, ...values: unknown[]): Promise<unknown[]> {
  const client = new pg.Client(url);
  await client.connect();
  try {
    const results = [await client.query<unknown[]>({ text, values, rowMode: 'array' })].flat();
    return results.flatMap(({ rows }) => rows.map((row) => row[0]));
  } finally {
    await client.end();
  }
}
