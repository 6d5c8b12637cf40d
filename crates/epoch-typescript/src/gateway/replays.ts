// The gateway marks a replay with a notice in the result's `content`. For a tool with an `outputSchema`,
// Vercel's SDK drops `content`, so this module adds the notice to the output that the model reads.

import { AsyncLocalStorage } from 'node:async_hooks';

const NOTICE = 'REPLAYED: this is the stored result of an earlier call. The tool was not run again.';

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

/** Changes `tool` so that the model sees the replay notice. The program's output still fits the schema. */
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
