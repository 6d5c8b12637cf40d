// Mirrors `list_worker.py` on PostgreSQL and a gateway, without its planted bugs. `list_orders.py` has the protocol.

import assert from 'node:assert/strict';
import { type AddressInfo, createServer } from 'node:net';
import { createInterface } from 'node:readline';
import { connect, type Grant } from 'epochd';
import { Gateway } from 'epochd/gateway';
import pg from 'pg';
import { testHooks } from '../../src/test-hooks.js';

type Reading = [body: string, revision: number];
type Reach = (report: { point: string; word?: string }) => Promise<unknown>;

interface Order {
  operation: 'alone' | 'begin' | 'read' | 'update' | 'act' | 'finish';
  resource: string;
  address: string;
  id: string;
  job: string;
  attempt: number;
  has_barrier: boolean;
  is_unaware: boolean;
  handle: string;
  step: number;
  beside_from: number;
  name: string;
  reading: Reading;
}

interface Resource {
  barriers: object[];
  read(g: Grant): Promise<string>;
  update(g: Grant, word: string, body: string): Promise<unknown>;
  act(g: Grant, word: string, intent: string): Promise<unknown>;
}

const UPSERT = 'INSERT INTO list VALUES ($1, $2) ON CONFLICT (id) DO UPDATE SET body = $2';
const INSERT = 'INSERT INTO action VALUES ($1, $2)';
const client = connect({ ttl: '10m', deadline: '1m' });
const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL, max: 20 }).on('error', () => undefined);

function database({ id }: Order, reach: Reach): Resource {
  return {
    barriers: [pool],
    async read() {
      const { rows } = await pool.query<{ body: string }>('SELECT body FROM list WHERE id = $1', [id]);
      return rows[0]?.body ?? '';
    },
    update: (g, _word, body) =>
      g.transaction(pool, async (tx) => {
        await tx.query(UPSERT, [id, body]);
        await reach({ point: 'commit' });
      }),
    act: (g, word, intent) => g.execute(pool, INSERT, [id, word], { intent, payload: word }),
  };
}

function api({ id, address, has_barrier: hasBarrier }: Order): Resource {
  const gateway = new Gateway(address);
  const call = async (g: Grant, init: RequestInit = {}) => {
    const answer = await gateway.bind(g).fetch(`/${id}`, init);
    assert.equal(answer.status, 200);
    return answer.text();
  };
  return {
    barriers: hasBarrier ? [gateway] : [],
    read: call,
    // A step's one write needs no name of its own.
    update: (g, word, body) => call(g, { method: 'PUT', body, headers: g.step ? {} : { 'Idempotency-Key': word } }),
    act: (g, body, intent) => call(g, { method: 'POST', body, headers: { 'Idempotency-Key': intent } }),
  };
}

function run(order: Order, reach: Reach): Promise<unknown> {
  const resource = order.resource === 'gateway' ? api(order) : database(order, reach);
  const { barriers } = resource;
  const { job, attempt, handle, step, beside_from: besideFrom, name } = order;
  const scope = `jobs/${order.id}`;

  const setAwareness = ({ epoch }: Grant) => {
    const own = [...testHooks.leases].findLast((lease) => lease.scope === scope && lease.epoch === epoch);
    if (own) own.isUnaware = order.is_unaware;
  };
  const write = async (word: string, send: () => Promise<unknown>) => {
    await reach({ point: 'write' });
    await send();
    await reach({ point: 'stored', word });
  };
  const update = async (g: Grant, word: string, body: string) => {
    if (!body.split(' ').includes(word)) await write(word, () => resource.update(g, word, `${body} ${word}`));
  };
  const act = (g: Grant, word: string, intent: string) => write(word, () => resource.act(g, word, intent));
  const resumed = async (work: (g: Grant) => Promise<unknown>) => {
    await reach({ point: 'resume' });
    return client.withResumed(handle, { step, attempt, besideFrom, barriers }, (g) => {
      setAwareness(g);
      return work(g);
    });
  };

  return {
    alone: () =>
      client.withGrant(scope, { wait: '30s', barriers, task: job, attempt }, async (g) => {
        setAwareness(g);
        for (const each of ['draft', 'final']) await update(g, `${job}.${each}`, await resource.read(g));
        for (const each of ['debit', 'credit']) await act(g, `${job}.${each}`, g.taskIntent(each));
      }),
    begin: () => client.withGrant(scope, { wait: '30s', barriers }, (g) => g.detach()),
    read: () => resumed(async (g): Promise<Reading> => [await resource.read(g), 0]),
    update: () => resumed((g) => update(g, `${job}.${name}`, order.reading[0])),
    act: () => resumed((g) => act(g, `${job}.${name}`, `${job}.${name}`)),
    finish: () => client.release(handle),
  }[order.operation]();
}

const server = createServer({ noDelay: true }, (socket) => {
  const lines = createInterface(socket)[Symbol.asyncIterator]();
  const reach: Reach = (report) => {
    socket.write(`${JSON.stringify(report)}\n`);
    return lines.next();
  };
  void lines
    .next()
    .then(({ value }) => run(JSON.parse(String(value)) as Order, reach))
    .then(
      (result = null) => ({ result }),
      (error: unknown) => ({ error: String(error) }),
    )
    .then((report) => socket.end(`${JSON.stringify(report)}\n`));
});
server.listen(0, '127.0.0.1', () => console.log(`ready ${(server.address() as AddressInfo).port}`));
