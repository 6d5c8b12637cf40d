// Tool calls and the barrier in an MCP client.
//
// A request's grant is chosen once. The transport adds the credentials, because one request can take several round
// trips. Each round trip needs its own proof, and the grant may be lost between two of them.

import { hash, randomUUID } from 'node:crypto';
import { CallInFlight, type EpochError, fromGateway, GrantLost, UsageError } from '../errors.js';
import { type BarrierTarget, type Lease, RAISE_BARRIER } from '../lease.js';
import { Call } from './call.js';
import { isReplayedError, reportReplay, warnOfFailure } from './replays.js';
import { ANY_RESULT, isAnswer, methodsFor, outageOf, requestOf, sdkOf } from './sdks.js';
import type { Message, SdkClient, Send } from './sdks.js';
import { BarrierTries, type Fields, Tries, unreachable, WAIT_MS } from './tries.js';
import { membersOf } from './wire.js';

/** A tool call has no URL of its own, so its proof names this one. */
const PROOF_URL = 'https://mcp.invalid/';
/** This symbol is registered, so that every copy of the package hooks a client only once. */
const FENCE = Symbol.for('epochd.toolFence.2');

/** Fences the tool calls of one MCP client. All views of that client share one `ToolFence`. */
export class ToolFence implements BarrierTarget {
  readonly client: SdkClient;
  readonly #request: Send;
  readonly #makeTools: SdkClient['toolsFromDefinitions'];
  /**
   * The tries of each open request, keyed by a ticket. The request carries that ticket as a placeholder until the
   * transport replaces it with the certificate.
   */
  readonly #open = new Map<unknown, Tries>();
  readonly #hooked = new WeakSet<object>();

  private constructor(client: SdkClient) {
    this.client = client;
    this.#request = requestOf(client);
    this.#makeTools = client.toolsFromDefinitions;
  }

  /** Returns the fence of a client, or of the client behind a view. */
  static of(client: unknown): ToolFence {
    const sdk: SdkClient & { [FENCE]?: ToolFence } = sdkOf(client);
    sdk[FENCE] ??= new ToolFence(sdk);
    return sdk[FENCE];
  }

  /** Returns the methods that make a client's tool calls carry the grant that `choose` returns. */
  methods(choose: () => Lease): object {
    return methodsFor(async (message, ...rest) => {
      if (message.method === 'tools/call') return this.#callTool(choose(), message, rest);
      if (message.method === 'resources/read') return this.#readResource(choose(), message, rest);
      const result = await this.#request(message, ...rest);
      if (endsTask(message, result)) choose().gatewayCalls.delegated.delete(message.params?.taskId);
      return result;
    }, this.#makeTools);
  }

  async [RAISE_BARRIER](lease: Lease): Promise<void> {
    if (!this.client.transport || this.client.isClosed) {
      throw new UsageError("the barrier's MCP client is not connected; connect it before you take the grant");
    }
    const message = { method: 'tools/call', params: { name: 'epochd/barrier', arguments: {} } };
    const tries = new BarrierTries(lease, WAIT_MS);
    await tries.repeat(async (timeout) => {
      let result;
      try {
        result = await this.#send(tries, message, [ANY_RESULT, { timeout }]);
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

  async #readResource(lease: Lease, message: Message, rest: unknown[]): Promise<unknown> {
    // Raise the fence first, because a resource's answer has no room for a typed refusal.
    if (!lease.loss() && !lease.gatewayCalls.failure) await this[RAISE_BARRIER](lease);
    // A gateway that has a credential of its own demands the certificate with each read.
    return this.#send(new Tries(lease, 0), message, rest);
  }

  async #callTool(lease: Lease, message: Message, rest: unknown[]): Promise<unknown> {
    const calls = lease.gatewayCalls;
    // A framework has swallowed this error. Throw it again, or the model could rephrase and repeat a call in doubt.
    if (calls.failure) throw calls.failure;
    if (membersOf(rest[1]).task) rest[0] = orRefusal(rest[0]);
    const call = new Call(lease, lease.isStep ? WAIT_MS : 0, digestOf(message), message.params?._meta?.['epochd/intent']);
    for (;;) {
      const result = await this.#sendOnce(call, message, rest);
      const refusal = refusalOf(result);
      if (!refusal) {
        recordResult(call, message, result);
        return result;
      }
      try {
        await call.overcome(refusal);
      } catch (error) {
        if (endsRun(lease, error as EpochError) || error !== refusal) throw error;
        return result;
      }
    }
  }

  async #sendOnce(call: Call, message: Message, rest: unknown[]): Promise<unknown> {
    const { lease, digest } = call;
    const { awaited } = lease.gatewayCalls;
    if (lease.isStep) awaited.set(digest, message.params?.name ?? '');
    try {
      const result = await this.#send(call, message, rest);
      if (!(refusalOf(result) instanceof CallInFlight)) awaited.delete(digest);
      return result;
    } catch (error) {
      if (isAnswer(error)) awaited.delete(digest);
      else call.recordNoAnswer();
      recordWrite(lease, message, isReplayedError(error));
      if (isReplayedError(error)) warnOfFailure(lease, summaryOf(message));
      throw error;
    }
  }

  async #send(tries: Tries, message: Message, rest: unknown[]): Promise<unknown> {
    this.#hookTransport();
    const ticket = randomUUID();
    this.#open.set(ticket, tries);
    try {
      return await this.#request(withMeta(message, { certificate: ticket }), ...rest);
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
      const tries = this.#open.get(message.params?._meta?.['epochd/certificate']);
      const method = message.method === 'resources/read' ? message.method : `tools/call ${message.params?.name ?? ''}`;
      return send(tries ? withMeta(message, tries.fields(method, PROOF_URL)) : message, ...rest);
    };
  }
}

/** Whether a final refusal must be thrown. Any other goes to the model, as the tool's error. */
function endsRun({ isStep, gatewayCalls }: Lease, error: EpochError): boolean {
  // The step's earlier attempt may have made this call. If the step succeeded, the model would repeat the call in
  // another step, and so under another intent.
  if (isStep && error.retryable) gatewayCalls.failure = error;
  return error instanceof GrantLost || gatewayCalls.failure !== undefined;
}

function recordResult(call: Call, message: Message, result: unknown): void {
  const { lease } = call;
  const marks = metaOf(result);
  const isReplay = Boolean(marks['epochd/replayed']);
  const { taskId } = membersOf(membersOf(result).task ?? result);
  if (taskId !== undefined) lease.gatewayCalls.delegated.set(taskId, call.digest);
  if (!marks['epochd/not-done']) recordWrite(lease, message, isReplay);
  call.recordAnswer('mcp', marks['epochd/step']);
  if (!isReplay) return;
  reportReplay();
  if (marks['epochd/outcome'] === 'failed') warnOfFailure(lease, summaryOf(message), marks['epochd/detail']);
}

function recordWrite(lease: Lease, { params }: Message, isReplayed: boolean): void {
  const intent = params?._meta?.['epochd/intent'];
  if (typeof intent === 'string') lease.recordWrite(intent, isReplayed);
}

function summaryOf({ params }: Message): string {
  return `a call of the tool ${JSON.stringify(params?.name)}`;
}

function withMeta(message: Message, fields: Fields): Message {
  const added = Object.fromEntries(Object.entries(fields).map(([name, value]) => [`epochd/${name}`, value]));
  return { ...message, params: { ...message.params, _meta: { ...message.params?._meta, ...added } } };
}

function digestOf({ params }: Message): string {
  const call = [params?.name, params?.arguments ?? {}, params?._meta?.['epochd/intent']];
  return hash('sha256', JSON.stringify(call, sortKeys));
}

function sortKeys(_: string, value: unknown): unknown {
  if (membersOf(value) !== value || Array.isArray(value)) return value;
  return Object.fromEntries(Object.entries(membersOf(value)).sort(([a], [b]) => (a < b ? -1 : 1)));
}

function metaOf(result: unknown): Record<string, unknown> {
  return membersOf(membersOf(result)._meta);
}

function refusalOf(result: unknown): EpochError | undefined {
  const meta = metaOf(result);
  const { 'epochd/reason': reason, 'epochd/detail': detail, 'epochd/call': call } = meta;
  if (typeof reason !== 'string') return undefined;
  const message = typeof detail === 'string' ? detail : 'the gateway has refused the tool call';
  return fromGateway('mcp', reason, message, { call, intent_recorded: meta['epochd/intent-recorded'] });
}

/**
 * Wraps a result schema so that it also accepts the gateway's refusals. When version 1 of the SDK expects an MCP
 * task as the result, its own schema rejects a refusal.
 */
function orRefusal(schema: unknown): unknown {
  const own = schema as typeof ANY_RESULT;
  return { safeParse: (data: unknown) => (refusalOf(data) ? ANY_RESULT : own).safeParse(data) };
}

function endsTask({ method }: Message, answer: unknown): boolean {
  const { status, result } = membersOf(answer);
  return method === 'tasks/result' || (method === 'tasks/get' && (status === 'failed' || result !== undefined));
}
