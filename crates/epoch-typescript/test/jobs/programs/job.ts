// The job of a worker process. It reports each step to the test, and waits for the test's order to continue.

import { EventEmitter, once } from 'node:events';
import { connect, type Grant } from 'epochd';
import { Gateway } from 'epochd/gateway';
import pg from 'pg';
import { RAISE_BARRIER } from '../../../src/lease.js';
import { setting } from '../../support/cluster.js';

export const name = setting('WORKER_NAME');
const pool = new pg.Pool({ connectionString: setting('DATABASE_URL') }).on('error', () => undefined);
const mail = new Gateway(setting('GATEWAY_URL'));
const client = connect();
const orders = new EventEmitter();
process.on('message', ([kind, value]: [string, string]) => orders.emit(kind, value));
process.on('disconnect', () => process.exit());

export const order = async (kind: string) => String(await once(orders, kind));
export const report = (kind: string, value = '') => void process.send?.([kind, value]);

/** This job swallows every error, so only the package's adapter keeps a replaced attempt from completing it. */
export async function job(id: string, count: number): Promise<string> {
  report('delivered', String(count));
  await order('ask');
  const askedMs = performance.now();
  const elapsed = () => `${(performance.now() - askedMs).toFixed(1)} ms`;
  let held = '';
  const stopwatch = { [RAISE_BARRIER]: () => (held = elapsed()) };
  const block = client.withGrant(`reports/${id}`, { barriers: [stopwatch, pool, mail] }, async (g) => {
    report('holds', `${held}; with both barriers ${elapsed()}`);
    await order('write');
    report('wrote', await write(g, id));
  });
  report('ended', await outcomeOf(block));
  return name;
}

async function write(g: Grant, id: string): Promise<string> {
  const row = g.transaction(pool, { intent: g.taskIntent('row') }, async (tx, { replayed }) => {
    if (!replayed) await tx.query('INSERT INTO report VALUES ($1, $2)', [id, name]);
  });
  const headers = { 'Idempotency-Key': g.taskIntent('mail') };
  const sent = mail.bind(g).fetch(`/${id}`, { method: 'POST', body: name, headers });
  return (await Promise.all([row, sent].map(outcomeOf))).join(' ');
}

function outcomeOf(step: Promise<unknown>): Promise<string> {
  return step.then(
    () => 'done',
    (error: unknown) => (error as Error).name,
  );
}
