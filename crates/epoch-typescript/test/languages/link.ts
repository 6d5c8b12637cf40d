// The programs of this folder are the TypeScript side of the tests that mix languages or releases.
// `tests/tests/system/workflows.rs` runs those tests. This file mirrors their `step_link.py`.

import { connect } from 'node:net';
import { createInterface } from 'node:readline';
import { activityInfo } from '@temporalio/activity';
import { DefaultLogger, NativeConnection, Runtime } from '@temporalio/worker';
import { Client, type Grant } from 'epochd';
import pg from 'pg';

/** Names a point that the step has reached, and waits until the test lets the step go on. */
export type Reach = (point: string) => Promise<unknown>;

/** Whether the package is newer than the last release. */
export const isNew = !('reissue' in Client.prototype);

Runtime.install({ logger: new DefaultLogger('ERROR') });
export const connection = await NativeConnection.connect({ address: process.env.TEMPORAL_ADDRESS });
export const pool = new pg.Pool({ connectionString: process.env.DATABASE_URL, max: 15 }).on('error', () => undefined);

export function identity(g: Grant) {
  const { workflowExecution, attempt } = activityInfo();
  const [workflow, run] = [workflowExecution?.workflowId, workflowExecution?.runId];
  return { pid: process.pid, workflow, run, attempt, epoch: g.epoch };
}

/** Runs a step with a connection to the test, and reports the name of the step's error. */
export async function linked<T>(g: Grant, step: (reach: Reach) => Promise<T>): Promise<T> {
  const socket = connect(Number(process.env.STEPS_PORT), '127.0.0.1').setNoDelay();
  const answers = createInterface(socket)[Symbol.asyncIterator]();
  const reach: Reach = (line) => {
    socket.write(`${line}\n`);
    return answers.next();
  };
  try {
    await reach(JSON.stringify(identity(g)));
    return await step(reach);
  } catch (error) {
    await reach(`failed ${(error as Error).name}`);
    throw error;
  } finally {
    socket.end();
  }
}
