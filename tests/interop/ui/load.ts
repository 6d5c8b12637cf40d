// Creates the state that the page shows during the test: held scopes, queues, refusals and steady changes.

import { setTimeout as sleep } from 'node:timers/promises';

import type { Cluster } from './cluster.js';

export const SCOPES = 10_000;
const EVENTS_PER_SECOND = 10;
/** A scope that contains HTML markup, and a long run of characters without a place to break the line. */
export const HOSTILE_SCOPE = `x/<img src=x onerror=alert(1)><script>alert(2)</script>${'w'.repeat(457)}`;
export const ODD_SCOPES = ['..', 'x/../ a+b?c=%2F&page=#d ', 'שלום/עולם-1', HOSTILE_SCOPE];

const WORKERS = EVENTS_PER_SECOND / 2;

async function open(cluster: Cluster, holder: string): Promise<string> {
  const body = { holder: `ops/${holder}`, ttl: '1h' };
  return (await cluster.call<{ session_id: string }>('/v1/sessions', body)).session_id;
}

function invoice(number: number): string {
  return `billing/invoice-${String(number).padStart(5, '0')}`;
}

export async function fill(cluster: Cluster): Promise<void> {
  cluster.epochctl('permission', 'grant', 'ops', '--all', '--verbs=operate,read,acquire,revoke');
  const sessions: string[] = [];
  for (let n = 1; n <= 8; n++) sessions.push(await open(cluster, `biller-${n}`));
  // Interleave the scopes across the calls, so that adjacent rows have different holders.
  const CALLS = 200;
  for (let call = 0; call < CALLS; call++) {
    const scopes = Array.from({ length: SCOPES / CALLS }, (_, n) => invoice(n * CALLS + call));
    const session_id = sessions[call % sessions.length];
    await cluster.call('/v1/acquire-many', { scopes, session_id, request_id: 1 + call * 64 });
  }
  const session_id = await open(cluster, HOSTILE_SCOPE.slice(0, 252));
  const metadata = `\u202e\r\n${HOSTILE_SCOPE}`;
  await cluster.call('/v1/acquire-many', { scopes: ODD_SCOPES, session_id, request_id: 1, metadata });
  for (const [n, number] of [3, 3, 3, 3, 7, 7, 420].entries()) {
    const session_id = await open(cluster, `audit-${n}`);
    const request = { scope: invoice(number), session_id, request_id: 1 };
    await cluster.post('/v1/acquire', request);
    void cluster.keepWaiting({ ...request, request_id: 2, wait: '1h' });
  }
}

/** Acquires and releases scopes that sort first, so that every row of the first page moves. */
export class Churn {
  private isStopped = false;
  private readonly workers: Promise<void>[];

  constructor(private readonly cluster: Cluster) {
    this.workers = Array.from({ length: WORKERS }, (_, worker) => this.work(worker));
  }

  async stop(): Promise<void> {
    this.isStopped = true;
    await Promise.all(this.workers);
  }

  private async work(worker: number): Promise<void> {
    const session_id = await open(this.cluster, `agent-${worker}`);
    const periodMs = (1000 * WORKERS) / EVENTS_PER_SECOND;
    let due = performance.now() + (worker / WORKERS) * 2 * periodMs;
    const event = async <T>(path: string, body: object) => {
      await sleep(Math.max(0, due - performance.now()));
      due += periodMs;
      return this.cluster.call<T>(path, { session_id, ...body });
    };
    for (let request_id = 1; !this.isStopped; request_id++) {
      const scope = `agents/task-${request_id % 7}-${worker}`;
      const { epoch } = await event<{ epoch: number }>('/v1/acquire', { scope, request_id });
      await event('/v1/release', { scope, epoch });
    }
  }
}
