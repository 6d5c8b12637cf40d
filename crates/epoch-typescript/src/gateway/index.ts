// The worker's side of `epoch-gateway`.

export { type BoundGateway, Gateway, type GatewayOptions } from './gateway.js';
export { fenceTools, type FenceToolsOptions } from './fence-tools.js';
export type { McpClient } from './sdks.js';
