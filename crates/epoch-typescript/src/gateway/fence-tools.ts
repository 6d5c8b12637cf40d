// Chooses the grant for an MCP client's calls: either an explicit grant, or the grant of the async context.

import { implicitLease, leaseOf } from '../current.js';
import { UsageError } from '../errors.js';
import type { Grant } from '../grant.js';
import { type BarrierTarget, type Lease, RAISE_BARRIER } from '../lease.js';
import { checkOptions } from '../values.js';
import { type FenceOptions, type FenceSettings, settingsOf } from './call.js';
import { ToolFence } from './mcp.js';
import { clientView, type McpClient, type SdkClient, sdkOf } from './sdks.js';

// These symbols are registered, so that every copy of the package recognises a fenced client.
const SETTINGS = Symbol.for('epochd.fenceTools');
const FENCE = Symbol.for('epochd.toolFence.1');

type Marked = SdkClient & { [SETTINGS]?: string; [FENCE]?: ToolFence };

export interface FenceToolsOptions extends FenceOptions {
  /** The grant that each call of the returned client carries, wherever the call is made. */
  grant?: Grant;
}

/**
 * Fences the client of one MCP server that is behind `epoch-gateway`.
 *
 * With `grant`, the result is a view that shares the client's connection, and the client and its other views
 * are unchanged. Without `grant`, the client itself is changed and returned, and its calls carry the grant of
 * the async context. Once the client is connected, either result can be listed in `barriers`.
 *
 * A tool call throws `GrantLost` or `CallInDoubt`. Under a resumed grant, it also throws `CallInFlight` or
 * `NotForwarded`. Other refusals reach the model as the tool's error.
 */
export function fenceTools<C extends McpClient>(client: C, options: FenceToolsOptions = {}): C & BarrierTarget {
  checkOptions('fenceTools', options, ['grant', 'scopePrefix', 'barrierWait']);
  const settings = settingsOf(options);
  const sdk = sdkOf(client);
  // Check whether the property exists, not its value. If `grant` is undefined by mistake, the call must throw
  // instead of falling back to the async context.
  const fenced = 'grant' in options ? bound(sdk, leaseOf(options.grant), settings) : implicit(sdk, settings);
  return fenced as unknown as C & BarrierTarget;
}

function bound(client: Marked, lease: Lease, settings: FenceSettings): SdkClient {
  if (settings.scopePrefix) throw new UsageError('`grant` and `scopePrefix` both choose the grant; give only `grant`');
  if (client[SETTINGS] !== undefined && !client[FENCE]) {
    throw new UsageError('another version of epochd has fenced this client; use one version, or another client');
  }
  const fence = (client[FENCE] ??= new ToolFence(client));
  return clientView(fence.client, fencedMembers(fence, settings, () => lease));
}

function implicit(client: Marked, settings: FenceSettings): SdkClient {
  if (client[SETTINGS] === JSON.stringify(settings)) return client;
  if (client[SETTINGS] !== undefined) {
    throw new UsageError('this client is fenced with other options; use another client for these');
  }
  const fence = (client[FENCE] ??= new ToolFence(client));
  const choose = () => implicitLease(settings.scopePrefix, 'fenceTools(client)', 'fenceTools(client, { grant })');
  return Object.assign(client, fencedMembers(fence, settings, choose));
}

function fencedMembers(fence: ToolFence, settings: FenceSettings, choose: () => Lease | undefined): object {
  return {
    ...fence.methods(choose),
    [RAISE_BARRIER]: (lease: Lease) => fence.raiseBarrier(lease, settings.barrierWaitMs),
    [SETTINGS]: JSON.stringify(settings),
  };
}
