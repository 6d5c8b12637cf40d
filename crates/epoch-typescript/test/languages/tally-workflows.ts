// Mirrors `tally_workflows.py`.

import { proxyActivities } from '@temporalio/workflow';
import { withWorkflowGrant } from 'epochd/workflow';

/** A tally's value, and the position of its read in the journal. */
export interface Reading {
  position: number;
  value: number;
}

export interface Steps {
  read: (tally: string) => Promise<Reading>;
  write: (tally: string, reading: Reading) => Promise<void>;
}

const taskQueue = 'steps';
const retry = { initialInterval: '100ms', maximumInterval: '1s' } as const;
const { read, write } = proxyActivities<Steps>({ taskQueue, startToCloseTimeout: '4s', retry });

export function addOne(tally: string): Promise<number> {
  return withWorkflowGrant(`tallies/${tally}`, { ttl: '12s', taskQueue }, async () => {
    const reading = await read(tally);
    await write(tally, reading);
    return reading.position;
  });
}
