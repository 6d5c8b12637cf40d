// Each job starts the next one from its block. Prints how many ended grants are left, and the bytes kept for each job.
// usage: node --expose-gc chain.js timer|call plain|attempt JOBS

import { setImmediate as nextTurn } from 'node:timers/promises';
import * as epochd from 'epochd';

const [start, kind, jobs] = process.argv.slice(2);
const client = epochd.connect({ ttl: '10m' });
const signals: WeakRef<AbortSignal>[] = [];
const half = Number(jobs) / 2;
let bytesAtHalf = 0;

async function heapBytes(): Promise<number> {
  // Yield first, because a `WeakRef` keeps its target alive until the end of the event loop's turn.
  await nextTurn();
  globalThis.gc?.();
  return process.memoryUsage().heapUsed;
}

async function block(g: epochd.Grant): Promise<void> {
  const count = signals.push(new WeakRef(g.signal));
  if (count === half) bytesAtHalf = await heapBytes();
  if (count === 2 * half) {
    const bytes = Math.round(((await heapBytes()) - bytesAtHalf) / half);
    console.log(JSON.stringify({ left: signals.filter((signal) => signal.deref()).length, bytes }));
  } else if (start === 'timer') setTimeout(job);
  else job();
}

function job(): void {
  const task = `chain/${process.pid}/${signals.length}`;
  const work = () => client.withGrant(task, block);
  void (kind === 'attempt' ? epochd.withAttempt({ task, attempt: 1 }, work) : work());
}

job();
