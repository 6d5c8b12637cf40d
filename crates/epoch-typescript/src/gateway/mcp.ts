// Tool calls and the barrier in an MCP client.
//
// `request` chooses the grant and the intent. The transport adds the credentials, since one request
// can take several rounds: each needs a proof of its own, and the grant may be lost in between.

import { randomUUID } from 'node:crypto';
import { currentLease } from '../current.js';
import { CallInDoubt, CertificateInvalid, type EpochError, fromGateway, GrantLost, UsageError } from '../errors.js';
import { type BarrierTarget, type Lease, RAISE_BARRIER } from '../lease.js';
import { checkOptions } from '../values.js';
import {
  credentials,
  type FenceOptions,
  type FenceSettings,
  membersOf,
  refused,
  repeatBarrier,
  settingsOf,
  unreachable,
} from './call.js';
import { UnansweredIntents } from './intents.js';
import { ANY_RESULT, isAnswer, outageOf, replaceRequest, sdkOf } from './sdks.js';
import type { McpClient, Message, SdkClient, Send } from './sdks.js';

/** A tool call has no URL of its own, so its proof names this one. */
const PROOF_URL = 'https://mcp.invalid/';
const SETTINGS = Symbol.for('epochd.fenceTools');

/**
 * Changes and returns the client of one MCP server that is behind `epoch-gateway`.
 *
 * Each tool call carries the current grant. It throws `GrantLost` and `CallInDoubt`; the model reads
 * other refusals as the tool's error. Once it is connected, the client can be one of `barriers`.
 */
export function fenceTools<C extends McpClient>(client: C, options: FenceOptions = {}): C & BarrierTarget {
  checkOptions('fenceTools', options, ['scopePrefix', 'barrierWait']);
  const settings = settingsOf(options);
  const sdk: SdkClient & { [SETTINGS]?: string } = sdkOf(client);
  if (sdk[SETTINGS] === undefined) {
    const fence = new ToolFence(sdk, settings);
    Object.assign(client, {
      [RAISE_BARRIER]: fence.raiseBarrier.bind(fence),
      [SETTINGS]: JSON.stringify(settings),
    });
  } else if (sdk[SETTINGS] !== JSON.stringify(settings)) {
    throw new UsageError('this client is fenced with other options; use another client for these');
  }
  return sdk as unknown as C & BarrierTarget;
}

class ToolFence {
  readonly #client: SdkClient;
  readonly #request: Send;
  readonly #settings: FenceSettings;
  readonly #unanswered = new WeakMap<Lease, UnansweredIntents>();
  /** The lease of each open request, by the ticket that stands in for its certificate. */
  readonly #open = new Map<unknown, Lease>();
  readonly #hooked = new WeakSet<object>();

  constructor(client: SdkClient, settings: FenceSettings) {
    this.#client = client;
    this.#request = replaceRequest(client, this.request.bind(this));
    this.#settings = settings;
  }

  async request(message: Message, ...rest: unknown[]): Promise<unknown> {
    const lease = currentLease(this.#settings.scopePrefix);
    if (message.method !== 'tools/call') {
      const result = await this.#request(message, ...rest);
      if (lease && endsTask(message, result)) this.#unanswered.get(lease)?.endTask(message.params?.taskId);
      return result;
    }
    // A framework has swallowed the error. The model would repeat the call in other words.
    if (lease?.callInDoubt) throw lease.callInDoubt;
    if (membersOf(rest[1]).task) rest[0] = orRefusal(rest[0]);
    const result = await (lease ? this.#sendWithIntent(lease, message, rest) : this.#request(message, ...rest));
    const refusal = refusalOf(result);
    const error = refusal && refused(lease, refusal);
    // No model can mend a call that the program makes outside of its grant.
    const lacksGrant = !lease && error instanceof CertificateInvalid;
    if (lacksGrant || error instanceof GrantLost || error instanceof CallInDoubt) throw error;
    return result;
  }

  async raiseBarrier(lease: Lease): Promise<void> {
    if (!this.#client.transport || this.#client.isClosed) {
      throw new UsageError("the barrier's MCP client is not connected; connect it before you take the grant");
    }
    const message = { method: 'tools/call', params: { name: 'epochd/barrier', arguments: {} } };
    await repeatBarrier(lease, this.#settings.barrierWaitMs, async (timeout) => {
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
    if (_meta?.['epochd/intent'] !== undefined) return this.#send(lease, message, rest);
    const unanswered = this.#unanswered.get(lease) ?? new UnansweredIntents();
    this.#unanswered.set(lease, unanswered);
    const intent = unanswered.take(name, args);
    try {
      const result = await this.#send(lease, withMeta(message, [['intent', intent.id]]), rest);
      const { taskId } = membersOf(membersOf(result).task ?? result);
      if (taskId !== undefined || refusalOf(result)) unanswered.keep(intent, taskId);
      return result;
    } catch (error) {
      if (!isAnswer(error)) unanswered.keep(intent);
      throw error;
    }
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
    const { transport } = this.#client;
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
