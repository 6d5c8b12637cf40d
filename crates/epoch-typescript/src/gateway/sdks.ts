// Handles the differences between MCP clients: the official SDK's versions 1 and 2, and Vercel's `@ai-sdk/mcp`.

import { UsageError } from '../errors.js';
import { requirePart } from '../private-parts.js';
import { viewOf } from '../view.js';
import { announceReplays, type VercelTool } from './replays.js';
import { membersOf } from './wire.js';

const SUPPORTED = 'a client of @modelcontextprotocol/client 2, @modelcontextprotocol/sdk 1, or @ai-sdk/mcp 1 or 2';

/** The codes of errors that version 1 of the SDK raises locally: a closed connection, and a time-out or an abort. */
const LOCAL_CODES = [-32000, -32001];
/** Matches the error codes of a failed connection in Bun, and of a time-out in either version of the SDK. */
const OUTAGE_CODE = /^(Connection|ECONN|-32001$|REQUEST_TIMEOUT$)/;

/** A result schema that accepts anything. It implements the schema interface of each supported client. */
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
  /** Only Vercel's client has this method. */
  toolsFromDefinitions?: (...args: unknown[]) => Record<string, VercelTool>;
  /** Only version 1 of the official SDK has this member. */
  experimental?: { tasks?: object };
}

export function isSdkClient(client: unknown): client is SdkClient {
  const members = membersOf(client);
  return isVercel(members) || ('getServerVersion' in members && 'transport' in members && 'request' in members);
}

export function sdkOf(client: unknown): SdkClient {
  if (isVercel(membersOf(client))) requirePart('vercelClient', client);
  if (isSdkClient(client)) return client;
  const wanted =
    'getClient' in membersOf(client)
      ? 'the client of one server, such as await adapter.getClient("mail")'
      : SUPPORTED;
  throw new UsageError(`this cannot be fenced; give ${wanted}`);
}

/** Captures the client's current `request` method, adapted to the official SDK's arguments. */
export function requestOf(client: SdkClient): Send {
  const original = client.request.bind(client);
  if (!isVercel(client)) return original;
  return (request, resultSchema, options) => original({ request, resultSchema, options });
}

/**
 * Returns the methods that route a client's requests to `send`. `makeTools` is the client's `toolsFromDefinitions`.
 */
export function methodsFor(send: Send, makeTools: SdkClient['toolsFromDefinitions']): object {
  if (!makeTools) return { request: send };
  return {
    async request(call: { request: Message; resultSchema: unknown; options: unknown }) {
      requirePart('vercelCall', call);
      return send(call.request, call.resultSchema, call.options);
    },
    toolsFromDefinitions(...args: unknown[]) {
      const tools = makeTools.apply(this, args);
      Object.values(tools).forEach(announceReplays);
      return tools;
    },
  };
}

/** Returns a view of `client` whose tool calls all go through `members.request`, never the client's own `request`. */
export function clientView(client: SdkClient, members: object): SdkClient {
  // Refuse a client whose methods are wrapped. A wrapper may call the client directly, with another grant or none.
  const ofClass = membersOf(Object.getPrototypeOf(client));
  const replaced = ['callTool', 'tools'].find((name) => membersOf(client)[name] !== ofClass[name]);
  if (replaced) {
    throw new UsageError(`this client cannot be bound, since its ${replaced} is replaced; give ${SUPPORTED} as it is`);
  }
  const own: Record<string, unknown> = { ...members };
  // Give the view its own methods, so that a wrapper which one job sets on its view does not affect other jobs.
  for (const name of ['callTool', 'tools']) if (name in ofClass) own[name] = ofClass[name];
  const view = viewOf(client, own);
  // A resource in the client's cache may predate the previous holder's last write.
  const read = ofClass.readResource as (params: unknown, options: object) => unknown;
  own.readResource = (params: unknown, options?: object) =>
    read.call(view, params, { cacheMode: 'refresh', ...options });
  // Give each view its own `experimental.tasks`. The client caches that object, and binds it to whichever client
  // or view reads it first.
  const Tasks = client.experimental?.tasks?.constructor as (new (client: SdkClient) => object) | undefined;
  if (Tasks) own.experimental = { tasks: new Tasks(view) };
  return view;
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

/** If `error` means that the server is unreachable, returns the cause. Otherwise returns undefined. */
export function outageOf(error: unknown): string | undefined {
  const { name, code, statusCode, data, cause } = membersOf(error);
  const status = Number(statusCode ?? membersOf(data).status ?? code);
  if (status >= 500) return `HTTP ${status}`;
  if (name === 'MCPClientError') return outageOf(cause);
  const failure = cause ?? error;
  return name === 'TypeError' || OUTAGE_CODE.test(String(code)) ? String(failure) : undefined;
}
