// Stand-ins for nodes that serve a watch. They answer through the client's `fetch`, and open no socket.

import { connect, type Fetch, type Watch } from 'epochd';

/** What a stand-in sends on one connection. It then closes the connection, unless the last line is `'silence'`. */
export type Lines = (object | 'silence')[];

export const GONE = { error: { reason: 'WATCH_COMPACTED', detail: 'gone' } };
export const event = (at: number, kind = 'granted') => ({ kind, scope: 'a', epoch: at, cursor: `${at}.0`, time_ms: 0 });
export const line = (at: number, ...events: object[]) => ({ events, cursor: `${at}.0` });

/** Connects to stand-ins. Each gets the request's cursor, and is unreachable if it returns nothing. */
export function standIns(...scripts: ((after: string | null) => Lines | undefined)[]) {
  const answer: Fetch = (address, { signal }) => {
    const url = new URL(address);
    if (url.pathname === '/livez') return Promise.resolve(Response.json({}));
    const lines = scripts[Number(url.port) - 1]?.(url.searchParams.get('after'));
    if (!lines) return Promise.reject(new Error('down'));
    const start = (body: ReadableStreamDefaultController) => {
      for (const each of lines) if (each !== 'silence') body.enqueue(Buffer.from(`${JSON.stringify(each)}\n`));
      if (lines.at(-1) === 'silence') signal.addEventListener('abort', () => body.error(new Error('aborted')));
      else body.close();
    };
    return Promise.resolve(new Response(new ReadableStream({ start })));
  };
  const endpoints = scripts.map((_, index) => `127.0.0.1:${index + 1}`);
  return connect({ endpoints, fetch: answer, deadline: '2s' });
}

export async function epochsOf(watch: Watch, count: number): Promise<number[]> {
  const epochs = [];
  for await (const { epoch } of watch) if (epochs.push(epoch) === count) break;
  return epochs;
}
