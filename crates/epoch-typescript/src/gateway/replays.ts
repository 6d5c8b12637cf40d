// The gateway says in a result's `content` that it is a replay. For a tool with an `outputSchema`,
// Vercel's SDK drops `content`, so the notice is added to what the model reads instead.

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

/** A JSON-RPC error has no `_meta`, so the notice is its only mark. */
export function isReplayedError(error: unknown): boolean {
  return error instanceof Error && error.message.endsWith(NOTICE);
}

/** Tells the tool whose `execute` made this request. */
export function reportReplay(): void {
  onReplay.getStore()?.();
}

/** Changes the tool. The program still gets an output that fits the schema. */
export function announceReplays(tool: VercelTool): void {
  if (!tool.outputSchema) return;
  const { execute, toModelOutput } = tool;
  const replayed = new Set<string | undefined>();
  tool.execute = (input, call) => {
    // Some models use an id again.
    replayed.delete(call?.toolCallId);
    return onReplay.run(() => replayed.add(call?.toolCallId), execute, input, call);
  };
  tool.toModelOutput = (call) => {
    if (!replayed.has(call.toolCallId)) return toModelOutput?.(call) ?? { type: 'json', value: call.output };
    return { type: 'content', value: [JSON.stringify(call.output), NOTICE].map((text) => ({ type: 'text', text })) };
  };
}
