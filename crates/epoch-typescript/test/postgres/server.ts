// A PostgreSQL server of the test's own, and PgBouncer in front of it.

import { type ChildProcess, execFileSync, spawn } from 'node:child_process';
import { once } from 'node:events';
import { chownSync, mkdtempSync, openSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import pg from 'pg';
import { freeAddresses, run, until } from '../support/cluster.js';

const DEBIAN = '/usr/lib/postgresql';
const BIN = process.env.EPOCHD_TEST_POSTGRES_BIN ?? join(DEBIAN, readdirSync(DEBIAN).at(-1) ?? '', 'bin');
/** PostgreSQL refuses to run as root. */
const USER = process.getuid?.() === 0 ? { uid: 65534, gid: 65534 } : undefined;

export class Server {
  readonly #folder = mkdtempSync(join(tmpdir(), 'epochd-pg-'));
  readonly #options = { ...USER, cwd: this.#folder, env: { PATH: `${BIN}:/usr/sbin:${process.env.PATH ?? ''}` } };
  readonly #children: ChildProcess[] = [];
  #port = '';

  /** With `primary`, the new server is its standby as of now, and is promoted. */
  static async start(primary?: Server): Promise<Server> {
    const server = new Server();
    if (USER) chownSync(server.#folder, USER.uid, USER.gid);
    if (primary) await run('pg_basebackup', ['-Ddata', '-d', primary.url('admin'), '-NRcfast'], server.#options);
    else await run('initdb', ['-Ddata', '-Uadmin', '-Atrust', '-EUTF8', '--no-sync'], server.#options);
    server.#port = await freePort();
    server.#spawn('postgres', '-Ddata', '-F', '-h127.0.0.1', `-p${server.#port}`, `-k${server.#folder}`);
    await until(() => sql(server.url('admin'), 'SELECT pg_promote() WHERE pg_is_in_recovery()'));
    return server;
  }

  url(user = 'app', database = 'postgres'): string {
    return `postgresql://${user}@127.0.0.1:${this.#port}/${database}`;
  }

  /** Blocks the event loop until the statement is done. */
  runBlocking(text: string): void {
    execFileSync('psql', ['-Xc', text, this.url('admin')], this.#options);
  }

  log(): string {
    return readFileSync(join(this.#folder, 'log'), 'utf8');
  }

  /** Returns the URL of a new pooler in transaction mode. */
  async pgbouncer(): Promise<string> {
    const port = await freePort();
    const settings = [
      ...['[databases]', `* = host=127.0.0.1 port=${this.#port} user=app`, '[pgbouncer]'],
      ...['listen_addr = 127.0.0.1', `listen_port = ${port}`, 'unix_socket_dir =', 'auth_type = any'],
      ...['pool_mode = transaction', 'server_round_robin = 1', 'min_pool_size = 3'],
    ];
    writeFileSync(join(this.#folder, 'pgbouncer.ini'), settings.join('\n'));
    this.#spawn('pgbouncer', 'pgbouncer.ini');
    const url = this.url().replace(this.#port, port);
    await until(() => sql(url, 'SELECT'));
    return url;
  }

  async stop(): Promise<void> {
    for (const child of this.#children.reverse()) if (quit(child)) await once(child, 'exit');
    rmSync(this.#folder, { recursive: true });
  }

  #spawn(program: string, ...args: string[]): void {
    const log = openSync(join(this.#folder, 'log'), 'a');
    const child = spawn(program, args, { ...this.#options, stdio: ['ignore', log, log] });
    process.once('exit', () => quit(child));
    this.#children.push(child);
  }
}

/** The first column of a statement's rows, on a new connection. */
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

function quit(child: ChildProcess): boolean {
  return child.kill(child.spawnfile === 'postgres' ? 'SIGQUIT' : 'SIGKILL');
}

async function freePort(): Promise<string> {
  return (await freeAddresses(1)).join().replace(/.*:/, '');
}
