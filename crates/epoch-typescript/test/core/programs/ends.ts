// Acquires a scope, and then exits in the way that the scope's name describes.

import { once } from 'node:events';
import { setTimeout as sleep } from 'node:timers/promises';
import threads from 'node:worker_threads';
import { connect } from 'epochd';

const [way = ''] = process.argv.slice(2);
const client = connect({ ttl: '10m', keepalive: way.includes('timers') ? 'timers' : 'thread' });
if (way === 'has no threads') Object.assign(threads, { Worker: undefined });
if (way === 'loses its thread')
  process.on('worker', (worker) => process.once('SIGUSR2', () => void worker.terminate()));

if (way.includes('watch')) {
  await client.watch({ scope: way });
  await client.follow(way).next();
  await client.grant(way);
} else if (/awaits|thread/.test(way)) {
  try {
    await using g = await client.grant(way);
    console.log('holds');
    await once(g.signal, 'abort');
  } catch (error) {
    console.log((error as Error).name);
  }
} else {
  await client.grant(way, { lockDelay: way.includes('lock delay') ? '1m' : 0 });
  // Give the loss stream time to connect.
  await sleep(300);
  if (way.includes('closing')) void client.close();
  if (way.startsWith('exits')) process.exit(3);
  if (way === 'throws') throw new Error('a bug');
}
