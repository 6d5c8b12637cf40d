// Mirrors the worker of `release_runs.py`. It may use only what the last release exports.

import { fileURLToPath } from 'node:url';
import { Worker } from '@temporalio/worker';
import { epochdPlugin } from 'epochd/temporal';
import { connection, isNew } from './link.js';

const worker = await Worker.create({
  connection,
  taskQueue: process.argv[2] ?? '',
  workflowsPath: fileURLToPath(new URL('release-workflows.js', import.meta.url)),
  activities: { step: () => Promise.resolve(isNew) },
  maxCachedWorkflows: 0,
  plugins: [epochdPlugin({ barriers: [] })],
});
console.log(`ready ${String(isNew)}`);
await worker.run();
