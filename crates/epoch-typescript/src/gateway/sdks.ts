// What differs between MCP clients: the official SDK's versions 1 and 2, and Vercel's `@ai-sdk/mcp`.
//
// `request` and `transport` are public in the official SDK. Vercel's are private, so their shape is checked.

import { UsageError } from '../errors.js';
import { viewOf } from '../view.js';
import { membersOf } from './call.js';
import { announceReplays, type VercelTool } from './replays.js';

const SUPPORTED = 'a client of @modelcontextprotocol/client 2, @modelcontextprotocol/sdk 1, or @ai-sdk/mcp 1 or 2';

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
  /** Only Vercel's. */
  toolsFromDefinitions?: (...args: unknown[]) => Record<string, VercelTool>;
  /** Only version 1's. */
  experimental?: { tasks?: object };
}

export function sdkOf(client: unknown): SdkClient {
  const members = membersOf(client);
  const isKnown = 'getServerVersion' in members || isVercel(members);
  if (isKnown && 'transport' in members && typeof members.request === 'function') return client as SdkClient;
  const wanted =
    'getClient' in members
      ? 'the client of one server, as in fenceTools(await adapter.getClient("mail"))'
      : SUPPORTED;
  throw new UsageError(`this cannot be fenced; give ${wanted}`);
}

/** The client's `request` as it is now, with the official SDK's arguments. */
export function requestOf(client: SdkClient): Send {
  const original = client.request.bind(client);
  if (!isVercel(client)) return original;
  return (request, resultSchema, options) => original({ request, resultSchema, options });
}

/** The methods that make a client send its requests to `send`. `makeTools` is its `toolsFromDefinitions`. */
export function methodsFor(send: Send, makeTools: SdkClient['toolsFromDefinitions']): object {
  if (!makeTools) return { request: send };
  return {
    async request(call: { request?: Message; resultSchema: unknown; options: unknown }) {
      if (!call.request?.method) throw new UsageError(`this version cannot be fenced; give ${SUPPORTED}`);
      return send(call.request, call.resultSchema, call.options);
    },
    toolsFromDefinitions(...args: unknown[]) {
      const tools = makeTools.apply(this, args);
      Object.values(tools).forEach(announceReplays);
      return tools;
    },
  };
}

/** A view whose tool calls all pass the `request` of `members`, and never the client's own. */
export function clientView(client: SdkClient, members: object): SdkClient {
  // A wrapper on the object may call the client itself, which would send another grant or none.
  const ofClass = membersOf(Object.getPrototypeOf(client));
  const replaced = ['callTool', 'tools'].find((name) => membersOf(client)[name] !== ofClass[name]);
  if (replaced) {
    throw new UsageError(`this client cannot be bound, since its ${replaced} is replaced; give ${SUPPORTED} as it is`);
  }
  const own: Record<string, unknown> = { ...members };
  // A wrapper that one job puts on its view must not reach the other jobs.
  for (const name of ['callTool', 'tools']) if (name in ofClass) own[name] = ofClass[name];
  const view = viewOf(client, own);
  // The client makes this object once, for whoever asks first.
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

/** Why the server cannot be reached, if that is what this error means. */
export function outageOf(error: unknown): string | undefined {
  const { name, code, statusCode, data, cause } = membersOf(error);
  const status = Number(statusCode ?? membersOf(data).status ?? code);
  if (status >= 500) return `HTTP ${status}`;
  if (name === 'MCPClientError') return outageOf(cause);
  const failure = cause ?? error;
  return name === 'TypeError' || OUTAGE_CODE.test(String(code)) ? String(failure) : undefined;
}
