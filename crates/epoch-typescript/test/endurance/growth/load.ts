// Runs one-time jobs at a steady rate, and measures everything that they leave stored.

import assert from 'node:assert/strict';
import { randomBytes, randomUUID } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';
import { type Client, connect } from 'epochd';
import type { Site } from '../site.js';
import type { Guard } from './guards.js';
import { clusterSize, type Sizes } from './stores.js';

const TOLERANCE = 0.2;
/** Growth of up to this many bytes is ignored, because SQLite stores a larger counter in more bytes. */
const COUNTER_BYTES = 8;
const RETRIED_EVERY = 5;
const RECORD_EVERY = 3;
const VACUUMS_PER_PERIOD = 10;

export interface Load {
  periods: number;
  periodSeconds: number;
  jobsPerSecond: number;
  recordTtl?: string;
}

/** Returns the sizes after each period, and prints them. */
export async function runLoad(site: Site, guards: Guard[], load: Load): Promise<Sizes[]> {
  const client = connect({ endpoints: site.nodes.endpoints, ttl: '1m', barriers: [] });
  site.atEnd(() => client.close());
  const jobsPerPeriod = load.periodSeconds * load.jobsPerSecond;
  const countEffects = () => Promise.all(guards.map((guard) => guard.effects()));
  const expected = (await countEffects()).map((before) => before + load.periods * jobsPerPeriod);
  const measured: Sizes[] = [];
  const startMs = performance.now();
  for (let period = 1; period <= load.periods; period++) {
    const running: unknown[] = [];
    for (let job = (period - 1) * jobsPerPeriod; job < period * jobsPerPeriod; job++) {
      await sleep(Math.max(0, startMs + (1000 * job) / load.jobsPerSecond - performance.now()));
      running.push(runJob(client, guards, job, load));
      const isVacuumDue = job % Math.ceil(jobsPerPeriod / VACUUMS_PER_PERIOD) === 0;
      if (isVacuumDue) running.push(...guards.map(({ store }) => store.maintain?.()));
    }
    // Let the running jobs finish first, because their open calls and sessions would count as growth.
    await Promise.all(running);
    const sizes = await measure(site, guards);
    measured.push(sizes);
    const seconds = Math.round((performance.now() - startMs) / 1000);
    console.log(`after period ${period}: ${period * jobsPerPeriod} jobs in ${seconds} s`);
    for (const [name, { rows = '', bytes }] of Object.entries(sizes)) {
      console.log(`  ${name.padEnd(44)}${String(rows).padStart(7)} rows${String(bytes).padStart(10)} bytes`);
    }
  }
  assert.deepEqual(await countEffects(), expected, 'each job has one effect at each guard');
  return measured;
}

async function runJob(client: Client, guards: Guard[], job: number, load: Load): Promise<void> {
  const task = randomUUID();
  const checkpoint = randomBytes(200);
  const attempt = async (number: number) => {
    const g = await client.grant(`jobs/${task}`, { task, attempt: number });
    await Promise.all(guards.map((guard) => guard.write(g)));
    if (job % RECORD_EVERY === 0) {
      // The values must differ, because a backup is compressed, and equal values would hardly enlarge it.
      await g.putRecord(checkpoint, { intent: g.taskIntent(), ttl: load.recordTtl });
    }
    return g;
  };
  const first = await attempt(1);
  if (job % RETRIED_EVERY === 0) await (await attempt(2)).release();
  await first.release();
}

async function measure(site: Site, guards: Guard[]): Promise<Sizes> {
  const tablesOf = async ({ name, store }: Guard) =>
    Object.entries(await store.sizes()).map(([table, size]) => [`${name}: ${table}`, size] as const);
  const [state, ...tables] = await Promise.all([clusterSize(site.nodes), ...guards.map(tablesOf)]);
  return { 'cluster: state': state, ...Object.fromEntries(tables.flat()) };
}

/** Prints how the last period differs from the second. Returns the names of what has grown beyond the tolerance. */
export function grown(measured: Sizes[]): string[] {
  const names = new Set<string>();
  console.log(`from period 2 to period ${measured.length}, all but these are unchanged:`);
  for (const [name, size] of Object.entries(measured.at(-1) ?? {})) {
    for (const unit of ['rows', 'bytes'] as const) {
      const second = measured[1]?.[name]?.[unit] ?? 0;
      const last = size[unit] ?? 0;
      if (last === second) continue;
      const change = last / second - 1;
      console.log(`  ${name.padEnd(44)}${(100 * change).toFixed(1).padStart(7)} %  ${second} to ${last} ${unit}`);
      const isCounter = unit === 'bytes' && last - second <= COUNTER_BYTES;
      if (change > TOLERANCE && !isCounter) names.add(name);
    }
  }
  return [...names];
}
