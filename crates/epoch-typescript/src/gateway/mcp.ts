// Tool calls and the barrier in an MCP client.
//
// A request's grant and intent are chosen once. The transport adds the credentials, because one request can
// take several round trips. Each round trip needs its own proof, and the grant may be lost between two of
// them.

import { createHash, randomUUID } from 'node:crypto';
import { nowMs, pause } from '../clock.js';
import { CallInDoubt, CallInFlight, CertificateInvalid, type EpochError } from '../errors.js';
import { fromGateway, GrantLost, UsageError } from '../errors.js';
import type { Lease } from '../lease.js';
import { credentials, membersOf, PAUSE_MS, refused, repeatBarrier, unreachable, WAIT_MS } from './call.js';
import { guessesOf, type Outcome, ownsReplay, recordOutcome, type Sending } from './guesses.js';
import { warnOfFailure, warnOfGuess } from './replay-warnings.js';
import { isReplayedError, reportReplay } from './replays.js';
import { ANY_RESULT, isAnswer, methodsFor, outageOf, requestOf } from './sdks.js';
import type { Message, SdkClient, Send } from './sdks.js';

/** A tool call has no URL of its own, so its proof names this one. */
const PROOF_URL = 'https://mcp.invalid/';

/** Fences the tool calls of one MCP client. All views of that client share one `ToolFence`. */
export class ToolFence {
  readonly client: SdkClient;
  readonly #request: Send;
  readonly #makeTools: SdkClient['toolsFromDefinitions'];
  /**
   * The lease of each open request, keyed by a ticket. The request carries that ticket as a placeholder until the
   * transport replaces it with the certificate.
   */
  readonly #open = new Map<unknown, Lease>();
  readonly #hooked = new WeakSet<object>();
  /** Distinguishes this client's server from other servers in `Guesses`. */
  readonly #id = randomUUID();
  /** The calls that have started an MCP task, keyed by task id. An entry stays until the task's result is fetched. */
  readonly #tasks = new WeakMap<object, Map<unknown, Sending>>();

  constructor(client: SdkClient) {
    this.client = client;
    this.#request = requestOf(client);
    this.#makeTools = client.toolsFromDefinitions;
  }

  /** Returns the methods that make a client's tool calls carry the grant that `choose` returns. */
  methods(choose: () => Lease | undefined): object {
    return methodsFor(async (message, ...rest) => {
      if (message.method === 'tools/call') return this.#callTool(choose(), message, rest);
      const result = await this.#request(message, ...rest);
      const lease = endsTask(message, result) ? choose() : undefined;
      if (lease) this.#endTask(lease, message.params?.taskId);
      return result;
    }, this.#makeTools);
  }

  async #callTool(lease: Lease | undefined, message: Message, rest: unknown[]): Promise<unknown> {
    // If a framework swallowed `CallInDoubt`, throw it again. Otherwise the model would rephrase and repeat the call.
    if (lease?.gatewayCalls.failure) throw lease.gatewayCalls.failure;
    if (membersOf(rest[1]).task) rest[0] = orRefusal(rest[0]);
    const call = `a call of the tool ${JSON.stringify(message.params?.name)}`;
    let result;
    try {
      const send = () => (lease ? this.#sendWithIntent(lease, message, rest) : this.#request(message, ...rest));
      result = await (lease?.isStep ? sendAsStep(lease, send) : send());
    } catch (error) {
      if (isReplayedError(error)) warnOfFailure(lease, call);
      throw error;
    }
    const refusal = refusalOf(result);
    const error = refusal && refused(lease, refusal);
    // A call without a grant is a bug in the program, and the model cannot fix it. So throw that refusal instead
    // of returning it to the model.
    const lacksGrant = !lease && error instanceof CertificateInvalid;
    if (lacksGrant || error instanceof GrantLost || error instanceof CallInDoubt) throw error;
    if (outcomeOf(result) !== 'replayed') return result;
    reportReplay();
    const marks = metaOf(result);
    if (marks['epochd/outcome'] === 'failed') warnOfFailure(lease, call, marks['epochd/detail']);
    else if (marks['epochd/guessed']) warnOfGuess(lease, call);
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
    const guesses = guessesOf(lease, 'tool');
    const sending = guesses.begin(this.#id, hasOwnIntent ? undefined : digestOf(name, args));
    const named = hasOwnIntent ? message : withMeta(message, [['intent', sending.intent]]);
    const intent = named.params?._meta?.['epochd/intent'];
    lease.gatewayCalls.unanswered.set(intent, name);
    try {
      const result = await this.#send(lease, named, rest);
      if (!(refusalOf(result) instanceof CallInFlight)) lease.gatewayCalls.unanswered.delete(intent);
      const outcome = outcomeOf(result);
      if (outcome === 'delegated') this.#beginTask(lease, taskIdOf(result), sending);
      else guesses.end(sending, outcome);
      recordOutcome(lease, intent, outcome);
      if (outcome !== 'replayed' || ownsReplay(sending, { isError: false })) return result;
    } catch (error) {
      const outcome = outcomeOfError(error);
      if (outcome !== 'unanswered') lease.gatewayCalls.unanswered.delete(intent);
      guesses.end(sending, outcome);
      recordOutcome(lease, intent, outcome);
      if (!isReplayedError(error) || ownsReplay(sending, { isError: true })) throw error;
    }
    return this.#sendWithIntent(lease, message, rest);
  }

  /**
   * Records that a call has started an MCP task. The call counts as unanswered until the task's result is fetched.
   */
  #beginTask(lease: Lease, taskId: unknown, sending: Sending): void {
    const guesses = guessesOf(lease, 'tool');
    guesses.end({ ...sending, unansweredAt: undefined, foreign: 'none' }, 'unanswered');
    const tasks = this.#tasks.get(guesses) ?? new Map<unknown, Sending>();
    this.#tasks.set(guesses, tasks.set(taskId, sending));
  }

  #endTask(lease: Lease, taskId: unknown): void {
    const guesses = guessesOf(lease, 'tool');
    const tasks = this.#tasks.get(guesses);
    const sending = tasks?.get(taskId);
    tasks?.delete(taskId);
    if (sending) guesses.end(sending, 'delegated');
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

/**
 * Waits for a call that is in flight, and throws a refusal that only a later try can overcome. The step's earlier
 * attempt may have made this call. If the step returned the refusal, the model would repeat the call in another step,
 * and so under another intent.
 */
async function sendAsStep(lease: Lease, send: () => Promise<unknown>): Promise<unknown> {
  const deadline = nowMs() + WAIT_MS;
  for (;;) {
    const result = await send();
    const refusal = refusalOf(result);
    if (!refusal?.retryable) return result;
    const error = refused(lease, refusal);
    // The lease's loss, or its earlier call in doubt, takes precedence.
    if (error !== refusal) throw error;
    if (!(error instanceof CallInFlight) || nowMs() >= deadline) {
      // A framework may catch this error and pass it to the model. The step must fail anyway.
      lease.gatewayCalls.failure = error;
      throw error;
    }
    await pause(PAUSE_MS);
  }
}

function withMeta(message: Message, values: [string, unknown][]): Message {
  const added = Object.fromEntries(values.map(([name, value]) => [`epochd/${name}`, value]));
  return { ...message, params: { ...message.params, _meta: { ...message.params?._meta, ...added } } };
}

/** Hashes a tool call. Gateways' ledgers store the digest in intent ids, so the algorithm must not change. */
function digestOf(tool: string, args: unknown): string {
  return createHash('sha256').update(JSON.stringify([tool, args ?? {}], sortKeys)).digest('hex');
}

function sortKeys(_: string, value: unknown): unknown {
  if (membersOf(value) !== value || Array.isArray(value)) return value;
  return Object.fromEntries(Object.entries(membersOf(value)).sort(([a], [b]) => (a < b ? -1 : 1)));
}

function metaOf(result: unknown): Record<string, unknown> {
  return membersOf(membersOf(result)._meta);
}

function outcomeOf(result: unknown): Outcome {
  const marks = metaOf(result);
  if (marks['epochd/reason'] !== undefined || marks['epochd/not-done']) return 'no_effect';
  if (marks['epochd/replayed']) return 'replayed';
  if (marks['epochd/outcome'] === 'failed') return 'failed';
  if (marks['epochd/revision'] !== undefined) return 'written';
  return taskIdOf(result) === undefined ? 'no_effect' : 'delegated';
}

function outcomeOfError(error: unknown): Outcome {
  if (isReplayedError(error)) return 'replayed';
  return isAnswer(error) ? 'error' : 'unanswered';
}

function taskIdOf(result: unknown): unknown {
  return membersOf(membersOf(result).task ?? result).taskId;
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
