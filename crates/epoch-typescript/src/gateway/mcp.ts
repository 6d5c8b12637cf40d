// Tool calls and the barrier in an MCP client.
//
// A request gets its grant and its intent once. The transport adds the credentials, since one request
// can take several rounds: each needs a proof of its own, and the grant may be lost in between.

import { randomUUID } from 'node:crypto';
import { CallInDoubt, CertificateInvalid, type EpochError, fromGateway, GrantLost, UsageError } from '../errors.js';
import type { Lease } from '../lease.js';
import { credentials, membersOf, refused, repeatBarrier, unreachable } from './call.js';
import { digestOf, intentsOf, type Outcome, ownsReplay } from './intents.js';
import { isReplayedError, reportReplay } from './replays.js';
import { ANY_RESULT, isAnswer, methodsFor, outageOf, requestOf } from './sdks.js';
import type { Message, SdkClient, Send } from './sdks.js';

/** A tool call has no URL of its own, so its proof names this one. */
const PROOF_URL = 'https://mcp.invalid/';
/** JSON-RPC's invalid request, unknown method and invalid parameters. */
const NOT_RUN_CODES = [-32600, -32601, -32602];

/** One for each client. All its views share it. */
export class ToolFence {
  readonly client: SdkClient;
  readonly #request: Send;
  readonly #makeTools: SdkClient['toolsFromDefinitions'];
  /** The lease of each open request, by the ticket that stands in for its certificate. */
  readonly #open = new Map<unknown, Lease>();
  readonly #hooked = new WeakSet<object>();

  constructor(client: SdkClient) {
    this.client = client;
    this.#request = requestOf(client);
    this.#makeTools = client.toolsFromDefinitions;
  }

  /** The methods of a client whose tool calls carry the grant that `choose` gives. */
  methods(choose: () => Lease | undefined): object {
    return methodsFor(async (message, ...rest) => {
      if (message.method === 'tools/call') return this.#callTool(choose(), message, rest);
      const result = await this.#request(message, ...rest);
      const lease = endsTask(message, result) ? choose() : undefined;
      if (lease) intentsOf(lease, 'tool').endTask(this, message.params?.taskId);
      return result;
    }, this.#makeTools);
  }

  async #callTool(lease: Lease | undefined, message: Message, rest: unknown[]): Promise<unknown> {
    // A framework has swallowed the error. The model would repeat the call in other words.
    if (lease?.callInDoubt) throw lease.callInDoubt;
    if (membersOf(rest[1]).task) rest[0] = orRefusal(rest[0]);
    const result = await (lease ? this.#sendWithIntent(lease, message, rest) : this.#request(message, ...rest));
    const refusal = refusalOf(result);
    const error = refusal && refused(lease, refusal);
    // No model can mend a call that the program makes outside of its grant.
    const lacksGrant = !lease && error instanceof CertificateInvalid;
    if (lacksGrant || error instanceof GrantLost || error instanceof CallInDoubt) throw error;
    if (outcomeOf(result) === 'replayed') reportReplay();
    return result;
  }

  async raiseBarrier(lease: Lease, waitMs: number): Promise<void> {
    if (!this.client.transport || this.client.isClosed) {
      throw new UsageError("the barrier's MCP client is not connected; connect it before you take the grant");
    }
    const message = { method: 'tools/call', params: { name: 'epochd/barrier', arguments: {} } };
    await repeatBarrier(lease, waitMs, async (timeout) => {
      let result;
      try {
        result = await this.#send(lease, message, [ANY_RESULT, { timeout }]);
      } catch (error) {
        const outage = outageOf(error);
        if (outage) return unreachable('mcp', outage);
        if (!isAnswer(error)) throw error;
      }
      const refusal = refusalOf(result);
      if (refusal || membersOf(membersOf(result).structuredContent).scope === lease.scope) return refusal;
      throw new UsageError('this MCP server has no barrier; put epoch-gateway in front of it');
    });
  }

  async #sendWithIntent(lease: Lease, message: Message, rest: unknown[]): Promise<unknown> {
    const { name = '', arguments: args, _meta } = message.params ?? {};
    const hasOwnIntent = _meta?.['epochd/intent'] !== undefined;
    const unanswered = intentsOf(lease, 'tool');
    const sending = unanswered.begin(this, hasOwnIntent ? undefined : digestOf(name, args));
    const named = hasOwnIntent ? message : withMeta(message, [['intent', sending.intent.id]]);
    try {
      const result = await this.#send(lease, named, rest);
      unanswered.end(sending, outcomeOf(result), taskIdOf(result));
      if (outcomeOf(result) !== 'replayed' || ownsReplay(sending, 'success')) return result;
    } catch (error) {
      unanswered.end(sending, outcomeOfError(error));
      if (!isReplayedError(error) || ownsReplay(sending, 'failure')) throw error;
    }
    return this.#sendWithIntent(lease, message, rest);
  }

  async #send(lease: Lease, message: Message, rest: unknown[]): Promise<unknown> {
    this.#hookTransport();
    const ticket = randomUUID();
    this.#open.set(ticket, lease);
    try {
      return await this.#request(withMeta(message, [['certificate', ticket]]), ...rest);
    } finally {
      this.#open.delete(ticket);
    }
  }

  #hookTransport(): void {
    const { transport } = this.client;
    if (!transport || this.#hooked.has(transport)) return;
    this.#hooked.add(transport);
    const send = transport.send.bind(transport);
    transport.send = (message, ...rest) => {
      const lease = this.#open.get(message.params?._meta?.['epochd/certificate']);
      const method = `tools/call ${message.params?.name ?? ''}`;
      return send(lease ? withMeta(message, credentials(lease, method, PROOF_URL)) : message, ...rest);
    };
  }
}

function withMeta(message: Message, values: [string, unknown][]): Message {
  const added = Object.fromEntries(values.map(([name, value]) => [`epochd/${name}`, value]));
  return { ...message, params: { ...message.params, _meta: { ...message.params?._meta, ...added } } };
}

function outcomeOf(result: unknown): Outcome {
  const meta = membersOf(membersOf(result)._meta);
  if (meta['epochd/reason'] !== undefined) return 'refused';
  if (meta['epochd/replayed']) return 'replayed';
  if (meta['epochd/not-done']) return 'read';
  if (meta['epochd/revision'] !== undefined) return 'written';
  return taskIdOf(result) === undefined ? 'read' : 'unanswered';
}

function outcomeOfError(error: unknown): Outcome {
  if (isReplayedError(error)) return 'replayed';
  if (!isAnswer(error)) return 'unanswered';
  return NOT_RUN_CODES.includes(Number(membersOf(error).code)) ? 'invalid' : 'failed';
}

function taskIdOf(result: unknown): unknown {
  return membersOf(membersOf(result).task ?? result).taskId;
}

function refusalOf(result: unknown): EpochError | undefined {
  const meta = membersOf(membersOf(result)._meta);
  const { 'epochd/reason': reason, 'epochd/detail': detail, 'epochd/call': call } = meta;
  if (typeof reason !== 'string') return undefined;
  const message = typeof detail === 'string' ? detail : 'the gateway has refused the tool call';
  return fromGateway('mcp', reason, message, { call, intent_recorded: meta['epochd/intent-recorded'] });
}

/** Where version 1 expects a task, its schema would discard a refusal. */
function orRefusal(schema: unknown): unknown {
  const own = schema as typeof ANY_RESULT;
  return { safeParse: (data: unknown) => (refusalOf(data) ? ANY_RESULT : own).safeParse(data) };
}

function endsTask({ method }: Message, answer: unknown): boolean {
  const { status, result } = membersOf(answer);
  return method === 'tasks/result' || (method === 'tasks/get' && (status === 'failed' || result !== undefined));
}
