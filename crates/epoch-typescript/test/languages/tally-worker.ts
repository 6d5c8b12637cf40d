// Mirrors `tally_worker.py`, without its planted bugs.

import assert from 'node:assert/strict';
import { fileURLToPath } from 'node:url';
import { Worker } from '@temporalio/worker';
import { currentGrant } from 'epochd';
import { epochdPlugin } from 'epochd/temporal';
import { connection, identity, linked, pool } from './link.js';
import type { Reading, Steps } from './tally-workflows.js';

const READ = 'SELECT * FROM read_tally($1, $2)';
const WRITE = 'SELECT write_tally($1, $2, $3, $4)';

const activities: Steps = {
  read(tally) {
    const g = currentGrant();
    return linked(g, async (reach) => {
      const { rows } = await pool.query<Reading>(READ, [tally, identity(g)]);
      await reach('read');
      return rows[0] ?? assert.fail(`there is no tally ${tally}`);
    });
  },
  write(tally, { position, value }) {
    const g = currentGrant();
    return linked(g, async (reach) => {
      await reach('write');
      await g.transaction(pool, { intent: g.taskIntent() }, async (tx, { replayed }) => {
        if (!replayed) await tx.query(WRITE, [tally, identity(g), position, value + 1]);
        await reach(replayed ? 'replayed' : 'transaction');
      });
      await reach('committed');
    });
  },
};

const workers = await Promise.all([
  Worker.create({
    connection,
    taskQueue: 'typescript',
    workflowBundle: { codePath: fileURLToPath(new URL('tally-workflows.bundle.js', import.meta.url)) },
    stickyQueueScheduleToStartTimeout: '1s',
    maxConcurrentWorkflowTaskPolls: 2,
    // Otherwise the SDK interrupts workflow code after 5 s. A pause counts towards that.
    debugMode: true,
    plugins: [epochdPlugin()],
  }),
  Worker.create({
    connection,
    taskQueue: 'steps',
    activities,
    maxConcurrentActivityTaskPolls: 2,
    plugins: [epochdPlugin({ barriers: [pool] })],
  }),
]);
console.log('ready');
await Promise.all(workers.map((worker) => worker.run()));
