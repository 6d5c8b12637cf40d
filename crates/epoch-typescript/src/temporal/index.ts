// `epochd/temporal`: the worker's side of Temporal. `../workflow/` is the workflow's side.
//
// | File | Job |
// | --- | --- |
// | `plugin.ts` | Adds all of the following to a worker. |
// | `fence.ts` | Runs an activity as an attempt, and decides whether its outcome is reported. |
// | `execution.ts` | Names and numbers the attempt, and asks Temporal whether it still waits for it. |
// | `deadline.ts` | Gives the attempt up at Temporal's current deadline, or at its cancellation. |
// | `steps.ts` | Resumes the workflow's grants around an activity, and raises their barriers. |
// | `run-grants.ts` | The activities that a workflow's block runs itself. |
// | `renewals.ts` | The second worker, which renews the grants of open blocks. |
// | `background.ts` | Runs such an activity without occupying a slot of the worker. |

import { keepThreadReady } from '../keepalive/index.js';

export { currentGrant } from '../current.js';
export { type ActivityFence, fenceActivities } from './fence.js';
export { type EpochdPlugin, epochdPlugin, type PluginOptions } from './plugin.js';

// Start the keepalive thread on import. The worker calls the interceptor only once an activity has arrived,
// and that activity would have to wait for the thread.
keepThreadReady();
