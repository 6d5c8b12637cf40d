// Binds an MCP client to a grant.

import { leaseOf } from '../blocks.js';
import { findGrant } from '../current.js';
import type { Grant } from '../grant.js';
import { isStepGrant } from '../overlap.js';
import { checkOptions } from '../values.js';
import { ToolFence } from './mcp.js';
import { clientView, type McpClient } from './sdks.js';
import { refuseOptions, unbound } from './unbound.js';

export interface FenceToolsOptions {
  /** The grant that each call of the view carries, wherever the call is made. */
  grant: Grant;
}

/**
 * Returns a view of the client of one MCP server that is behind `epoch-gateway`. The view shares the client's
 * connection, and the client and its other views are unchanged.
 *
 * A tool call throws for a loss, a call in doubt, and a write that lacks a name. In a step, it also throws
 * `CallInFlight` or `NotForwarded`. Other refusals reach the model as the tool's error.
 *
 * Only in an activity of `withWorkflowGrant` may `options` be omitted. The view then serves that activity alone, and
 * `client` itself calls no more tools.
 */
export function fenceTools<C extends McpClient>(client: C, options?: FenceToolsOptions): C {
  refuseOptions('fenceTools', options, ['scopePrefix', 'barrierWait']);
  checkOptions('fenceTools', options ?? {}, ['grant']);
  const fence = ToolFence.of(client);
  // If `grant` is undefined by mistake, the call must throw instead of falling back to the async context.
  if (!options || !('grant' in options)) return activityView(fence) as unknown as C;
  const lease = leaseOf(options.grant);
  return clientView(fence.client, fence.methods(() => lease)) as unknown as C;
}

function activityView(fence: ToolFence): object {
  const grant = findGrant();
  if (!grant || !isStepGrant(grant)) throw unbound('outside a Temporal activity, fenceTools needs a grant');
  const refuse = () => {
    throw unbound("this tool call does not come from the activity that made the client's view, so its job is unknown");
  };
  // Without this, a program that ignores the view would call tools without a certificate, and only its model would
  // learn of the refusal.
  Object.assign(fence.client, fence.methods(refuse));
  return clientView(fence.client, fence.methods(() => (findGrant() === grant ? leaseOf(grant) : refuse())));
}
