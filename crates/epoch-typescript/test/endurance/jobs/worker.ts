// A worker process. Each job has one effect at each resource, under the intent that its attempts
// share. Each attempt also writes notes, which have no intent: only the fence can stop those.

import { EventEmitter, once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';
import { type Job, Worker } from 'bullmq';
import { connect, type Grant } from 'epochd';
import { fenceJobs } from 'epochd/bullmq';
import { Gateway } from 'epochd/gateway';
import pg from 'pg';
import { writeToGateway, writeToPostgres } from '../bare-writes.js';
import { type Attempt, keyOf, QUEUE, type Step, type WorkerSettings } from './messages.js';
import { faultOf, type Point } from './plan.js';

const CONCURRENCY = 12;
const NOTE = "INSERT INTO output SELECT $3, $4, 'note' FROM epoch_guard.admit($1, $2)";

const settings = JSON.parse(process.argv[2] ?? '') as WorkerSettings;
// The TTL is longer than any pause, so that only a higher attempt frees a scope.
const client = connect({ ttl: '1m' });
const gateway = new Gateway(settings.gatewayUrl);
const pool = new pg.Pool({ connectionString: settings.databaseUrl, max: CONCURRENCY, idleTimeoutMillis: 0 });
const wakings = new EventEmitter().setMaxListeners(CONCURRENCY);

class PlannedError extends Error {
  override name = 'PlannedError';
}

class Delivery implements Attempt {
  readonly job: number;
  readonly attempt: number;
  readonly #queued: Job;
  #certificate: string | undefined;

  constructor(queued: Job) {
    this.job = Number(queued.name);
    this.attempt = queued.attemptsStarted;
    this.#queued = queued;
  }

  async run(): Promise<number> {
    this.#report({ step: 'started' });
    try {
      await this.#pass('before the grant');
      // No `wait`: a retry must get the scope at once.
      await client.withGrant(`jobs/${this.job}`, { barriers: [gateway] }, (g) => this.#hold(g));
      return this.attempt;
    } catch (error) {
      this.#report({ step: 'threw', error: (error as Error).name, hadGrant: this.#certificate !== undefined });
      throw error;
    } finally {
      this.#report({ step: 'ended' });
    }
  }

  async #hold(g: Grant): Promise<void> {
    this.#certificate = g.certificate;
    this.#report({ step: 'granted', epoch: g.epoch });
    try {
      await g.advance(pool);
      this.#report({ step: 'fenced' });
      await this.#pass('after the barrier');
      await this.#takeEffect(g);
      await this.#pass('after the commit');
    } finally {
      // Write the notes even after a refusal or a loss, as a careless worker would.
      await this.#writeNotes(g.scope, this.#certificate);
    }
  }

  async #takeEffect(g: Grant): Promise<void> {
    const intent = this.#intent(g);
    await g.transaction(pool, { intent }, async (tx, { replayed }) => {
      if (replayed) this.#report({ step: 'replayed', resource: 'PostgreSQL' });
      else await tx.query("INSERT INTO output VALUES ($1, $2, 'effect')", [this.job, this.attempt]);
      await this.#pass('inside the transaction');
    });
    // The attempt's number goes in a header, because a replay needs the same path and body.
    const headers = { 'Idempotency-Key': intent, Attempt: String(this.attempt) };
    const response = await gateway.bind(g).fetch(`/${this.job}/effect`, { method: 'POST', headers });
    await response.text();
    if (response.headers.has('idempotent-replayed')) this.#report({ step: 'replayed', resource: 'the gateway' });
  }

  #intent(g: Grant): string {
    if (settings.bug === 'attempts left out') return 'effect';
    return g.taskIntent(settings.bug === 'number in the intent' ? `effect-${this.attempt}` : 'effect');
  }

  async #writeNotes(scope: string, certificate: string): Promise<void> {
    const row = await writeToPostgres(pool, NOTE, [certificate, scope, this.job, this.attempt]);
    if (row.reason === 'EPOCH_SUPERSEDED') this.#report({ step: 'refused', resource: 'PostgreSQL' });
    const call = await writeToGateway(`${gateway.url}/${this.job}/note`, certificate, {
      Attempt: String(this.attempt),
    });
    if (call.reason === 'EPOCH_SUPERSEDED') this.#report({ step: 'refused', resource: 'the gateway' });
  }

  async #pass(point: Point): Promise<void> {
    const fault = faultOf(settings.seed, this.job, this.attempt);
    if (fault?.point !== point) return;
    const { token = '' } = this.#queued;
    if (fault.kind === 'redelivery') await this.#queued.moveToWait(token);
    this.#report({ step: 'fault', fault });
    if (fault.kind === 'error') throw new PlannedError(point);
    if (fault.kind !== 'hang') return;
    const woken = once(wakings, keyOf(this));
    // Shorten the job's lock to 1 ms until it is lost. BullMQ's background renewal may extend it again in between.
    while (await this.#queued.extendLock(token, 1)) await sleep(20);
    await woken;
  }

  #report(step: Step): void {
    process.send?.({ job: this.job, attempt: this.attempt, ...step });
  }
}

const deliver = (job: Job) => new Delivery(job).run();
const worker = new Worker(QUEUE, settings.bug === 'attempts left out' ? deliver : fenceJobs(deliver), {
  connection: { path: settings.valkeySocket },
  concurrency: CONCURRENCY,
  lockDuration: 4000,
  stalledInterval: 250,
  maxStalledCount: 100,
});
// Ignore errors: the run causes lost locks and closed connections on purpose. Any harm shows in the jobs' results.
worker.on('error', () => undefined);
pool.on('error', () => undefined);
process.on('message', (attempt: Attempt) => wakings.emit(keyOf(attempt)));
process.on('disconnect', () => process.exit());
