// Makes replays visible where an SDK would hide the gateway's marks.

import { AsyncLocalStorage } from 'node:async_hooks';
import type { Lease } from '../lease.js';
import { warn } from '../warn.js';

const NOTICE = 'REPLAYED: this is the stored result of an earlier call. The tool was not run again.';
const SEND_AGAIN = 'to send it again, give it another intent id, or run `epoch-gateway reopen`';

interface ToolCall {
  toolCallId?: string;
}

export interface VercelTool {
  outputSchema?: unknown;
  execute: (input: unknown, call?: ToolCall) => Promise<unknown>;
  toModelOutput?: (call: ToolCall & { output: unknown }) => unknown;
}

const onReplay = new AsyncLocalStorage<() => void>();

/**
 * Returns whether `error` is a replay. A JSON-RPC error has no `_meta`, so only the notice in its message shows
 * that.
 */
export function isReplayedError(error: unknown): boolean {
  return error instanceof Error && error.message.endsWith(NOTICE);
}

/** Notifies the Vercel tool whose `execute` made the current request that the answer was a replay. */
export function reportReplay(): void {
  onReplay.getStore()?.();
}

/** `call` must omit URL paths, queries and arguments, which can be secret. */
export function warnOfFailure(lease: Lease, call: string, detail?: unknown): void {
  const cause = `the gateway replayed an earlier call's error; ${typeof detail === 'string' ? detail : SEND_AGAIN}`;
  warn(`${call} in ${JSON.stringify(lease.scope)} was not sent: ${cause}`.replace(/[\p{C}\p{Zl}\p{Zp}]/gu, ' '));
}

/**
 * Changes `tool` so that the model sees the replay notice, which Vercel's SDK drops with `content` if the tool has an
 * `outputSchema`. The program's output still fits the schema.
 */
export function announceReplays(tool: VercelTool): void {
  if (!tool.outputSchema) return;
  const { execute, toModelOutput } = tool;
  const replayed = new Set<string | undefined>();
  tool.execute = (input, call) => {
    // Clear any old mark, because some models reuse a tool call's id.
    replayed.delete(call?.toolCallId);
    return onReplay.run(() => replayed.add(call?.toolCallId), execute, input, call);
  };
  tool.toModelOutput = (call) => {
    if (!replayed.has(call.toolCallId)) return toModelOutput?.(call) ?? { type: 'json', value: call.output };
    return { type: 'content', value: [JSON.stringify(call.output), NOTICE].map((text) => ({ type: 'text', text })) };
  };
}
