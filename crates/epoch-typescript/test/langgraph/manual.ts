// The JavaScript examples of langgraph.md.

import { MessagesAnnotation, START, StateGraph } from '@langchain/langgraph';
import type { Client } from 'epochd';
import { FencedSaver } from 'epochd/langgraph';

export async function setUp(ownerUrl: string): Promise<void> {
  const saver = FencedSaver.fromConnString(ownerUrl);
  await saver.setup();
  await saver.protect();
  await saver.end();
}

export async function work(client: Client, databaseUrl: string): Promise<number> {
  const builder = new StateGraph(MessagesAnnotation)
    .addNode('answer', () => ({ messages: [{ role: 'assistant', content: 'Fine.' }] }))
    .addEdge(START, 'answer');

  const saver = FencedSaver.fromConnString(databaseUrl);
  const state = await client.withGrant(saver.scopeOf('7'), { wait: '30s' }, (g) =>
    builder.compile({ checkpointer: saver.bind(g) }).invoke(
      { messages: [{ role: 'user', content: 'How are the reports?' }] },
      { configurable: { thread_id: '7' }, durability: 'sync', signal: g.signal },
    ),
  );

  await saver.end();
  return state.messages.length;
}

export function respond(client: Client, saver: FencedSaver, answer: () => Promise<object>): Promise<Response> {
  const builder = new StateGraph(MessagesAnnotation).addNode({ answer }).addEdge(START, 'answer');
  const input = { messages: ['How are the reports?'] };

  return new Promise<Response>((resolve, reject) => {
    const run = client.withGrant(saver.scopeOf('8'), { wait: '30s' }, async (g) => {
      const graph = builder.compile({ checkpointer: saver.bind(g) });
      const config = { configurable: { thread_id: '8' }, signal: g.signal };
      const events = await graph.stream(input, { ...config, streamMode: 'values', encoding: 'text/event-stream' });
      const [body, copy] = events.tee();
      resolve(new Response(body, { headers: { 'Content-Type': 'text/event-stream' } }));
      await copy.pipeTo(new WritableStream()); // holds the grant until the graph ends
    });
    run.catch(reject);
  });
}
