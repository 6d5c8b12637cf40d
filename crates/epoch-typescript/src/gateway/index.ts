// The worker's side of `epoch-gateway`.

export { Gateway, type GatewayOptions } from './gateway.js';
export { fenceTools, type McpClient } from './mcp.js';
export type { FenceOptions } from './call.js';
