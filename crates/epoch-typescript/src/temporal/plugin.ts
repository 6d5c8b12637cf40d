// The plugin for Temporal's worker and bundler. Its types are matched by shape, so @temporalio/worker is optional.

import type { Context } from '@temporalio/activity';
import { type Client, connect } from '../client.js';
import { UsageError } from '../errors.js';
import { checkOptions } from '../values.js';
import { ACQUIRE } from '../workflow/wire.js';
import { fenceActivities } from './fence.js';
import { runWithRenewals, type TemporalWorker } from './renewals.js';
import { RunGrants } from './run-grants.js';
import { resumeSteps } from './steps.js';

/**
 * The module with the workflow's interceptors. Webpack resolves this name from the workflows' folder, so the
 * interceptors come from the same copy of the package as the workflows' `withWorkflowGrant`.
 */
const WORKFLOW_MODULE = 'epochd/workflow';

type Barriers = readonly object[] | ((scope: string) => readonly object[] | PromiseLike<readonly object[]>);

export interface PluginOptions {
  /** The client for the workflows' grants. Default: `connect()`. */
  client?: Client | undefined;
  /**
   * The barriers that each activity of a block raises besides the client's, or a function of the scope. If neither the
   * plugin nor the client names any, the block or its activity fails.
   */
  barriers?: Barriers | undefined;
}

interface WorkerSettings {
  activities?: object;
  interceptors?: { activity?: unknown[] };
}

export interface EpochdPlugin {
  readonly name: string;
  configureWorker<Options extends WorkerSettings>(options: Options): Options;
  configureBundler<Options extends { workflowInterceptorModules?: string[] }>(options: Options): Options;
  runWorker<W extends { client?: unknown }>(worker: W, next: (worker: W) => Promise<void>): Promise<void>;
}

/**
 * Serves `withWorkflowGrant`, and does all that `fenceActivities` does:
 * `Worker.create({ plugins: [epochdPlugin({ barriers: [pool] })], ... })`.
 *
 * Also pass the plugin to `bundleWorkflowCode` and to `Worker.runReplayHistory`, where it needs no options.
 *
 * The plugin adds the activities `epochd.acquire`, `epochd.fence` and `epochd.release` to a worker that has
 * activities, or if `barriers` is given. All such workers of a task queue need the same barriers. Beside each of them,
 * the plugin runs a small second worker on the task queue `epochd.renew/QUEUE`, which renews the grants of open blocks.
 */
export function epochdPlugin(options: PluginOptions = {}): EpochdPlugin {
  checkOptions('epochdPlugin()', options, ['client', 'barriers']);
  const { client = connect(), barriers } = options;
  if (typeof (Object(client) as Partial<Client>).withResumed !== 'function') {
    throw new UsageError("client must be the result of epochd's connect(), not Temporal's client");
  }
  if (barriers !== undefined && !Array.isArray(barriers) && typeof barriers !== 'function') {
    throw new UsageError('barriers must be an array, as in barriers: [pool], or a function of the scope');
  }
  const barriersOf = async (scope: string) => (typeof barriers === 'function' ? barriers(scope) : barriers);
  const runGrants = new RunGrants(client, barriersOf);
  const steps = (context: Context) => resumeSteps({ client, barriersOf, context });
  return {
    name: 'epochd',
    configureWorker(worker) {
      const { activities, interceptors } = worker;
      // A worker without activities must not begin to poll for them: it would take other workers' tasks, and fail them.
      const hasActivities = Object.values(activities ?? {}).some((each) => typeof each === 'function');
      return {
        ...worker,
        activities: hasActivities || barriers ? { ...activities, ...runGrants.activities } : activities,
        interceptors: { ...interceptors, activity: [fenceActivities, steps, ...(interceptors?.activity ?? [])] },
      };
    },
    configureBundler(bundler) {
      // Be first, because a step that is scheduled again after a reset passes all interceptors again.
      const workflowInterceptorModules = [WORKFLOW_MODULE, ...(bundler.workflowInterceptorModules ?? [])];
      return { ...bundler, workflowInterceptorModules };
    },
    async runWorker(worker, next) {
      const own = worker as typeof worker & TemporalWorker;
      const acquires = own.options.activities.has(ACQUIRE) && own.options.enableNonLocalActivities;
      try {
        await (acquires ? runWithRenewals(own, client, () => next(worker)) : next(worker));
      } finally {
        await runGrants.handOver(worker.client);
      }
    },
  };
}
