// The worker's side of `epoch-gateway`.

export { Gateway, type GatewayOptions } from './gateway.js';
export { fenceTools } from './mcp.js';
export type { McpClient } from './sdks.js';
export type { FenceOptions } from './call.js';
