// Chooses the grant of an MCP client's calls: a given one, or that of the async context.

import { implicitLease, leaseOf } from '../current.js';
import { UsageError } from '../errors.js';
import type { Grant } from '../grant.js';
import { type BarrierTarget, type Lease, RAISE_BARRIER } from '../lease.js';
import { checkOptions } from '../values.js';
import { type FenceOptions, type FenceSettings, settingsOf } from './call.js';
import { ToolFence } from './mcp.js';
import { clientView, type McpClient, type SdkClient, sdkOf } from './sdks.js';

// All copies of the package know these.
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
 * With `grant`, it returns a view that shares the client's connection. Calls through the client or
 * other views stay as they were. Without, it changes and returns the client, whose calls then carry
 * the grant of the async context. Once it is connected, either result can be one of `barriers`.
 *
 * A tool call throws `GrantLost` and `CallInDoubt`; the model reads other refusals as the tool's error.
 */
export function fenceTools<C extends McpClient>(client: C, options: FenceToolsOptions = {}): C & BarrierTarget {
  checkOptions('fenceTools', options, ['grant', 'scopePrefix', 'barrierWait']);
  const settings = settingsOf(options);
  const sdk = sdkOf(client);
  // A grant that is undefined by mistake must not select the implicit form.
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
