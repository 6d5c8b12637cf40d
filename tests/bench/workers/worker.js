// The bench's worker for the npm package. `src/packages.rs` describes its argument and its output.
//
// The types are in JSDoc comments, because the bench writes this file out as `worker.mjs`.

import { Buffer } from 'node:buffer';
import { randomUUID } from 'node:crypto';
import { once } from 'node:events';
import http from 'node:http';
import { createRequire } from 'node:module';
import { performance } from 'node:perf_hooks';
import process from 'node:process';
import { setTimeout as sleep } from 'node:timers/promises';
import { connect } from 'epochd';
import pg from 'pg';

/**
 * @typedef {object} Plan
 * @property {'describe' | 'transaction' | 'statement' | 'token-column' | 'lease-table' | 'etcd' | 'hold'} task
 * @property {number} workers
 * @property {string} body
 * @property {Record<'guarded_write' | 'claim' | 'checked_write' | 'release' | 'token_write', string>} sql
 * @property {string} etcd
 * @property {number} ttl_s
 * @property {number} renew_s
 * @property {number} grants
 * @property {number} spread_s
 */

/** @typedef {(id: string) => Promise<number>} Job Resolves to the `performance.now()` at which it got the scope. */

/** @type {(text: string) => unknown} */
const parse = JSON.parse;
const plan = /** @type {Plan} */ (parse(process.argv[2] ?? ''));
const newId = () => randomUUID().replaceAll('-', '');

/** @type {(condition: unknown, problem: string) => asserts condition} */
const check = (condition, problem) => {
  if (!condition) throw new Error(problem);
};

/** @type {(pool: pg.Pool, id: string, token: string) => Promise<void>} */
const writeWithToken = async (pool, id, token) => {
  const written = await pool.query(plan.sql.token_write, [id, plan.body, token]);
  check(written.rowCount === 1, 'a write found a higher token');
};

/** @type {(client: import('epochd').Client, pool: pg.Pool) => Job} */
const onEpochd = (client, pool) => (id) =>
  // A job reads nothing, so it needs no barrier.
  client.withGrant(`jobs/${id}`, { barriers: [] }, async (g) => {
    const granted = performance.now();
    if (plan.task === 'token-column') await writeWithToken(pool, id, String(g.epoch));
    else if (plan.task === 'statement') await g.execute(pool, plan.sql.guarded_write, [id, plan.body]);
    else await g.transaction(pool, (tx) => tx.query(plan.sql.guarded_write, [id, plan.body]));
    return granted;
  });

/** @type {(pool: pg.Pool) => Job} */
const onLeaseTable = (pool) => async (id) => {
  const scope = `jobs/${id}`;
  /** @type {pg.QueryResult<{ epoch: string }>} */
  const claimed = await pool.query(plan.sql.claim, [scope]);
  const epoch = claimed.rows[0]?.epoch;
  check(epoch, 'a new scope is held');
  const granted = performance.now();
  const written = await pool.query(plan.sql.checked_write, [id, plan.body, scope, epoch]);
  check(written.rowCount === 1, 'a write found no lease');
  const released = await pool.query(plan.sql.release, [scope, epoch]);
  check(released.rowCount === 1, 'a release found none');
  return granted;
};

const agent = new http.Agent({ keepAlive: true });

/**
 * @typedef {object} EtcdAnswer
 * @property {string} ID
 * @property {true} [succeeded]
 * @property {string} [deleted]
 * @property {{ TTL?: string }} [result]
 * @property {{ revision: string }} header
 */

/** @type {(path: string, request: object) => Promise<EtcdAnswer>} */
const callEtcd = (path, request) =>
  new Promise((resolve, reject) => {
    const sent = http.request(`http://${plan.etcd}/v3/${path}`, { method: 'POST', agent }, (response) => {
      let text = '';
      response.setEncoding('utf8').on('error', reject);
      response.on('data', (/** @type {string} */ chunk) => (text += chunk));
      response.on('end', () => {
        if (response.statusCode === 200) resolve(/** @type {ReturnType<typeof callEtcd>} */ (parse(text)));
        else reject(new Error(`etcd refused ${path}: ${text}`));
      });
    });
    sent.on('error', reject).end(JSON.stringify(request));
  });

/** @type {(pool: pg.Pool) => Promise<Job>} */
const onEtcd = async (pool) => {
  let renewed = performance.now();
  const { ID: lease } = await callEtcd('lease/grant', { TTL: plan.ttl_s });
  return async (id) => {
    if (performance.now() - renewed >= plan.renew_s * 1000) {
      renewed = performance.now();
      const renewal = await callEtcd('lease/keepalive', { ID: lease });
      check(renewal.result?.TTL, 'the lease has expired');
    }
    const key = Buffer.from(`jobs/${id}`).toString('base64');
    const created = await callEtcd('kv/txn', {
      compare: [{ key, target: 'CREATE', create_revision: 0 }],
      success: [{ request_put: { key, value: Buffer.from('bench').toString('base64'), lease } }],
    });
    check(created.succeeded, 'a new key exists');
    const granted = performance.now();
    await writeWithToken(pool, id, created.header.revision);
    const removal = await callEtcd('kv/deleterange', { key });
    check(removal.deleted, 'a delete found no key');
    return granted;
  };
};

/** @param {(pool: pg.Pool) => Job | Promise<Job>} jobOn Makes one worker's job. */
async function runJobs(jobOn) {
  const pool = new pg.Pool({ max: plan.workers });
  const work = async () => {
    const job = await jobOn(pool);
    while (!process.stdin.readableEnded) {
      const id = newId();
      const began = performance.now();
      const granted = await job(id);
      const timesUs = [granted, performance.now()].map((ms) => Math.round((ms - began) * 1000));
      process.stdout.write(`${timesUs.join(' ')}\n`);
    }
  };
  process.stdin.resume();
  await Promise.all(Array.from({ length: plan.workers }, work));
  await pool.end();
}

/**
 * A block that has lost its grant throws, so a clean exit shows that all were kept.
 * @param {import('epochd').Client} client
 */
async function hold(client) {
  const stopped = once(process.stdin.resume(), 'end');
  let held = 0;
  const holding = Array.from({ length: plan.grants }, async (_, number) => {
    await sleep((plan.spread_s * 1000 * number) / plan.grants);
    await client.withGrant(`held/${newId()}`, { ttl: plan.ttl_s * 1000 }, async () => {
      if (++held === plan.grants) process.stdout.write('held\n');
      await stopped;
    });
  });
  await Promise.all(holding);
}

if (plan.task === 'describe') {
  const manifest = createRequire(import.meta.url).resolve('epochd/package.json');
  process.stdout.write(`Node.js ${process.versions.node}, with ${manifest.replace('/package.json', '')}\n`);
} else if (plan.task === 'lease-table') {
  await runJobs(onLeaseTable);
} else if (plan.task === 'etcd') {
  await runJobs(onEtcd);
} else {
  const client = connect();
  await (plan.task === 'hold' ? hold(client) : runJobs((pool) => onEpochd(client, pool)));
  await client.close();
}
