// Adapts Temporal's development server to the scenarios in `stories.ts`.
//
// The workflow only schedules one activity. The test sends that command itself, since a workflow
// worker would spend seconds in webpack.

import assert from 'node:assert/strict';
import { Client, Connection } from '@temporalio/client';
import { defaultPayloadConverter } from '@temporalio/common';
import Long from 'long';
import { freeAddresses, until, untilListening } from '../support/cluster.js';
import { beforeServersStop, start } from './stage.js';
import { type Differences, type JobSystem, WorkerProcess } from './stories.js';

export const HOUR_S = 3600;
const SCHEDULE_ACTIVITY = 1;
/** Temporal's number for B's attempt. */
const SECOND_COUNTS = { reset: 1, 'time-out': 2, 'change of options': 2 };
export const namespace = 'default';
export const seconds = (count: number) => ({ seconds: Long.fromNumber(count) });

export const [address = ''] = await freeAddresses(1);
const flags = ['--headless', '--ip=127.0.0.1', `--port=${address.replace(/.*:/, '')}`, '--log-level=never'];
flags.push('--disable-config-file', '--disable-config-env');
await start('temporal', ['server', 'start-dev', ...flags], { TEMPORAL_VERSION_CHECK_DISABLED: '1' });
await untilListening(address);
export const temporalClient = new Client({ connection: await until(() => Connection.connect({ address })) });
export const service = temporalClient.workflowService;
beforeServersStop(() => temporalClient.connection.close());
await until(() => service.describeNamespace({ namespace }));

export async function scheduleReport(id: string, taskQueue: string, { timeoutS = HOUR_S, backOffS = 1 } = {}) {
  const workflow = await temporalClient.workflow.start('report', { workflowId: id, taskQueue: id });
  const poll = () => service.pollWorkflowTaskQueue({ namespace, taskQueue: { name: id } });
  const { taskToken } = await temporalClient.withDeadline(Date.now() + 60_000, poll);
  const activity = {
    activityId: '1',
    activityType: { name: 'writeReport' },
    taskQueue: { name: taskQueue },
    input: { payloads: [defaultPayloadConverter.toPayload(id)] },
    startToCloseTimeout: seconds(timeoutS),
    retryPolicy: { initialInterval: seconds(backOffS) },
  };
  const commands = [{ commandType: SCHEDULE_ACTIVITY, scheduleActivityTaskCommandAttributes: activity }];
  await service.respondWorkflowTaskCompleted({ namespace, taskToken, commands });

  const pending = async () => (await workflow.describe()).raw.pendingActivities?.[0];
  const result = async (): Promise<unknown> => {
    await until(async () => !(await pending()));
    const { events } = await workflow.fetchHistory();
    const payloads = events?.flatMap((event) => event.activityTaskCompletedEventAttributes?.result?.payloads ?? []);
    return defaultPayloadConverter.fromPayload(payloads?.[0] ?? assert.fail('the activity has failed'));
  };
  const target = { namespace, execution: { workflowId: id }, id: '1' };
  /** A running attempt's worker does not learn of the change. */
  const changeTimeout = (startToCloseS: number) =>
    service.updateActivityOptions({
      ...target,
      activityOptions: { startToCloseTimeout: seconds(startToCloseS) },
      updateMask: { paths: ['start_to_close_timeout'] },
    });
  return { target, pending, result, changeTimeout };
}

export async function temporal(redelivery: keyof typeof SECOND_COUNTS, each?: Differences): Promise<JobSystem> {
  const workers = await WorkerProcess.pair('temporal', { TEMPORAL_ADDRESS: address }, each);
  const resets = redelivery === 'reset';
  const submit = async (id: string) => {
    // A reset needs a long back-off, because only a reset during the back-off produces a second attempt with
    // number 1.
    const { target, pending, result, changeTimeout } = await scheduleReport(id, id, { backOffS: resets ? HOUR_S : 1 });
    const redeliver = async () => {
      // Shorten the time-out only now. If A knew of it, A would give up its grant before B asks.
      await changeTimeout(1);
      await until(async () => (await pending())?.attempt === 2);
      // Without the pause, the change of options ends the back-off, and dates the retry to 1970.
      if (redelivery !== 'change of options') await service.pauseActivity(target);
      // B must not time out too, however slow this machine is.
      await changeTimeout(HOUR_S);
      if (resets) await service.resetActivity(target);
      if (redelivery === 'time-out') await service.unpauseActivity(target);
    };
    return { redeliver, result };
  };
  return { ...workers, secondCount: SECOND_COUNTS[redelivery], submit };
}
