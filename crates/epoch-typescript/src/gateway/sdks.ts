// What differs between MCP clients: the official SDK's versions 1 and 2, and Vercel's `@ai-sdk/mcp`.

import { UsageError } from '../errors.js';
import { membersOf } from './call.js';

/** The codes of version 1's own errors: a closed connection, and a time-out or an abort. */
const LOCAL_CODES = [-32000, -32001];
/** The codes of a connection that has failed in Bun, and of each version's time-out. */
const OUTAGE_CODE = /^(Connection|ECONN|-32001$|REQUEST_TIMEOUT$)/;

/** A result schema that accepts anything, in the forms of all clients. */
export const ANY_RESULT = {
  parse: (data: unknown) => data,
  safeParse: (data: unknown) => ({ success: true, data }),
  '~standard': { version: 1, vendor: 'epochd', validate: (value: unknown) => ({ value }) },
};

/** The `Client` of `@modelcontextprotocol/client` or `@modelcontextprotocol/sdk`, or that of `@ai-sdk/mcp`. */
export interface McpClient {
  listTools(...args: never[]): Promise<unknown>;
  readResource(...args: never[]): Promise<unknown>;
}

export interface Message {
  method?: string;
  params?: { name?: string; arguments?: unknown; taskId?: unknown; _meta?: Record<string, unknown> };
}
export type Send = (message: Message, ...rest: unknown[]) => Promise<unknown>;

export interface SdkClient {
  request(...args: unknown[]): Promise<unknown>;
  transport: { send: Send } | undefined;
  isClosed?: boolean;
}

export function sdkOf(client: unknown): SdkClient {
  const members = membersOf(client);
  const isKnown = 'getServerVersion' in members || isVercel(members);
  if (isKnown && 'transport' in members && typeof members.request === 'function') return client as SdkClient;
  const wanted =
    'getClient' in members
      ? 'the client of one server, as in fenceTools(await adapter.getClient("mail"))'
      : 'a client of @modelcontextprotocol/client, @modelcontextprotocol/sdk or @ai-sdk/mcp';
  throw new UsageError(`this cannot be fenced; give ${wanted}`);
}

/** Replaces the client's `request`, and returns the original. Both take the official SDK's arguments. */
export function replaceRequest(client: SdkClient, replacement: Send): Send {
  const original = client.request.bind(client);
  if (!isVercel(client)) {
    client.request = replacement;
    return original;
  }
  client.request = (call: { request: Message; resultSchema: unknown; options: unknown }) =>
    replacement(call.request, call.resultSchema, call.options);
  return (request, resultSchema, options) => original({ request, resultSchema, options });
}

function isVercel(client: object): boolean {
  return 'toolsFromDefinitions' in client;
}

/** Whether the server has sent this error. */
export function isAnswer(error: unknown): boolean {
  const { name, code } = membersOf(error);
  if (name === 'MCPClientError') return typeof code === 'number';
  return name === 'ProtocolError' || (name === 'McpError' && !LOCAL_CODES.includes(Number(code)));
}

/** Why the server cannot be reached, if that is what this error means. */
export function outageOf(error: unknown): string | undefined {
  const { name, code, statusCode, data, cause } = membersOf(error);
  const status = Number(statusCode ?? membersOf(data).status ?? code);
  if (status >= 500) return `HTTP ${status}`;
  if (name === 'MCPClientError') return outageOf(cause);
  const failure = cause ?? error;
  return name === 'TypeError' || OUTAGE_CODE.test(String(code)) ? String(failure) : undefined;
}
