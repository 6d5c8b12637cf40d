// An MCP server on the official SDK, with what the scenarios of the conformance suite ask for.
// usage: node mcp_server.mjs    It prints its URL.

import { randomUUID } from 'node:crypto';
import { createMcpExpressApp } from '@modelcontextprotocol/sdk/server/express.js';
import { Server } from '@modelcontextprotocol/sdk/server/index.js';
import { StreamableHTTPServerTransport } from '@modelcontextprotocol/sdk/server/streamableHttp.js';
import * as mcp from '@modelcontextprotocol/sdk/types.js';

const BYTES = Buffer.from('the suite decodes no media').toString('base64');
const IMAGE = { type: 'image', data: BYTES, mimeType: 'image/png' };

const text = (value) => ({ type: 'text', text: value });
const contents = (uri) => ({ uri, mimeType: 'text/plain', text: `the text of ${uri}` });
const embedded = (uri) => ({ type: 'resource', resource: contents(uri) });
const result = (...content) => ({ content });

async function elicit(call, properties, message = 'Fill this in.') {
  const params = { message, requestedSchema: { type: 'object', properties } };
  const answer = await call.sendRequest({ method: 'elicitation/create', params }, mcp.ElicitResultSchema);
  return result(text(JSON.stringify(answer)));
}

async function notifyThrice(call, method, paramsAt) {
  for (const percent of [0, 50, 100]) await call.sendNotification({ method, params: paramsAt(percent) });
  // Ping the client. Its answer proves that it has read the notifications while the call was open.
  await call.sendRequest({ method: 'ping' }, mcp.EmptyResultSchema);
  return result(text('done'));
}

const CHOICE = { type: 'string', enum: ['option1', 'option2', 'option3'] };
const TITLED = ['value1', 'value2', 'value3'].map((value) => ({ const: value, title: value }));

const TOOLS = {
  json_schema_2020_12_tool: () => result(),
  test_simple_text: () => result(text('hello')),
  test_image_content: () => result(IMAGE),
  test_audio_content: () => result({ type: 'audio', data: BYTES, mimeType: 'audio/wav' }),
  test_embedded_resource: () => result(embedded('test://embedded')),
  test_multiple_content_types: () => result(text('hello'), IMAGE, embedded('test://embedded')),
  test_error_handling: () => ({ ...result(text('it failed')), isError: true }),
  test_tool_with_logging: (call) =>
    notifyThrice(call, 'notifications/message', (percent) => ({ level: 'info', data: `${percent}%` })),
  test_tool_with_progress: (call) => {
    const { progressToken } = call._meta;
    return notifyThrice(call, 'notifications/progress', (progress) => ({ progressToken, progress, total: 100 }));
  },
  test_sampling: async (call, { prompt }) => {
    const params = { messages: [{ role: 'user', content: text(prompt) }], maxTokens: 100 };
    const answer = await call.sendRequest({ method: 'sampling/createMessage', params }, mcp.CreateMessageResultSchema);
    return result(answer.content);
  },
  test_elicitation: (call, { message }) =>
    elicit(call, { username: { type: 'string' }, email: { type: 'string' } }, message),
  test_elicitation_sep1034_defaults: (call) =>
    elicit(call, {
      name: { type: 'string', default: 'John Doe' },
      age: { type: 'integer', default: 30 },
      score: { type: 'number', default: 95.5 },
      status: { type: 'string', enum: ['active', 'inactive', 'pending'], default: 'active' },
      verified: { type: 'boolean', default: true },
    }),
  test_elicitation_sep1330_enums: (call) =>
    elicit(call, {
      untitledSingle: CHOICE,
      titledSingle: { type: 'string', oneOf: TITLED },
      legacyEnum: { ...CHOICE, enumNames: ['One', 'Two', 'Three'] },
      untitledMulti: { type: 'array', items: CHOICE },
      titledMulti: { type: 'array', items: { anyOf: TITLED } },
    }),
  test_reconnection: (call) => {
    // The SDK offers `closeSSEStream` only if the client's protocol revision can resume a stream.
    call.closeSSEStream?.();
    return result(text('resumed'));
  },
};

const INPUT_SCHEMA = {
  $schema: 'https://json-schema.org/draft/2020-12/schema',
  $defs: { address: { type: 'object' } },
  type: 'object',
  properties: { address: { $ref: '#/$defs/address' }, prompt: { type: 'string' }, message: { type: 'string' } },
  additionalProperties: false,
};

const PROMPTS = {
  test_simple_prompt: () => text('hello'),
  test_prompt_with_arguments: ({ arg1, arg2 }) => text(`${arg1} and ${arg2}`),
  test_prompt_with_embedded_resource: ({ resourceUri }) => embedded(resourceUri),
  test_prompt_with_image: () => IMAGE,
};

function newServer() {
  const capabilities = { tools: {}, prompts: {}, resources: { subscribe: true }, logging: {}, completions: {} };
  const server = new Server({ name: 'scenarios', version: '1' }, { capabilities });
  const on = (schema, handler) => server.setRequestHandler(schema, ({ params }, call) => handler(params, call));
  const listed = (table, more) => Object.keys(table).map((name) => ({ name, description: name, ...more }));

  on(mcp.ListToolsRequestSchema, () => ({ tools: listed(TOOLS, { inputSchema: INPUT_SCHEMA }) }));
  on(mcp.CallToolRequestSchema, (params, call) => TOOLS[params.name](call, params.arguments));
  on(mcp.ListPromptsRequestSchema, () => ({ prompts: listed(PROMPTS) }));
  on(mcp.GetPromptRequestSchema, (params) => ({
    messages: [{ role: 'user', content: PROMPTS[params.name](params.arguments) }],
  }));
  on(mcp.ListResourcesRequestSchema, () => ({
    resources: [{ uri: 'test://static-text', name: 'text', description: 'a text' }],
  }));
  on(mcp.ReadResourceRequestSchema, ({ uri }) => ({
    contents: [uri.endsWith('binary') ? { uri, mimeType: 'image/png', blob: BYTES } : contents(uri)],
  }));
  on(mcp.SubscribeRequestSchema, () => ({}));
  on(mcp.UnsubscribeRequestSchema, () => ({}));
  on(mcp.CompleteRequestSchema, () => ({ completion: { values: [] } }));
  return server;
}

/** Makes a session's streams resumable. An event's id is its position, from 1. */
class EventLog {
  events = [];

  async storeEvent(stream, message) {
    return String(this.events.push({ stream, message }));
  }

  async replayEventsAfter(id, { send }) {
    const { stream } = this.events[Number(id) - 1];
    for (const [index, event] of this.events.entries()) {
      if (index >= Number(id) && event.stream === stream) await send(String(index + 1), event.message);
    }
    return stream;
  }
}

const sessions = new Map();

async function newSession() {
  const transport = new StreamableHTTPServerTransport({
    sessionIdGenerator: randomUUID,
    onsessioninitialized: (id) => sessions.set(id, transport),
    eventStore: new EventLog(),
    retryInterval: 100,
  });
  await newServer().connect(transport);
  return transport;
}

// The SDK's Express application refuses requests with a foreign Host header.
const app = createMcpExpressApp();
app.all('/mcp', async (request, response) => {
  const transport = sessions.get(request.get('mcp-session-id')) ?? (await newSession());
  await transport.handleRequest(request, response, request.body);
});
const listener = app.listen(0, '127.0.0.1', () => console.log(`http://127.0.0.1:${listener.address().port}/mcp`));
