// A Temporal workflow that reads in one activity and writes in the next. temporal_workflow_worker.ts runs it.

import { proxyActivities } from '@temporalio/workflow';
import { withWorkflowGrant } from 'epochd/workflow';
import type { Activities } from './temporal_workflow_worker.js';

const { readReport, writeReport } = proxyActivities<Activities>({ startToCloseTimeout: '1m' });

export async function appendToReport(id: string, line: string): Promise<void> {
  await withWorkflowGrant(`reports/${id}`, async () => {
    const body = await readReport(id);
    await writeReport(id, body + line);
  });
}
