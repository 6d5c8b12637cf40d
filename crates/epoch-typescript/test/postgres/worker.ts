// A worker of the late-writer story: `worker.js DRIVER ID NAME TTL [before|inside]`. It stops itself
// before or inside its second transaction. It never looks at `g.signal`.

import process from 'node:process';
import { connect, GrantLost, Refused } from 'epochd';
import { open } from './drivers.js';

const [driver = '', id = '', name = '', ttl = '', pause] = process.argv.slice(2);
const db = await open(driver, process.env.DATABASE_URL ?? '');
const client = connect({ holder: name, ttl, barriers: [] });
const stopAt = (place: string) => place === pause && process.kill(process.pid, 'SIGSTOP');
const insert = (tx: unknown, step: number) => db.run(tx, `INSERT INTO report VALUES ('${id}', '${name}${step}')`);

try {
  await client.withGrant(`reports/${id}`, { wait: '1m' }, async (g) => {
    await g.transaction(db.root, (tx) => insert(tx, 1));
    stopAt('before');
    await db.begin(async (tx) => {
      await g.admit(tx);
      await insert(tx, 2);
      stopAt('inside');
    });
  });
  console.log('stored');
} catch (error) {
  if (!(error instanceof GrantLost)) throw error;
  console.log(error instanceof Refused ? `refused at ${String(error.detail.fence_epoch)}` : 'lost');
}
await Promise.all([client.close(), db.close()]);
