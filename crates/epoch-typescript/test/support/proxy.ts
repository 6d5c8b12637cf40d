// An HTTP proxy in front of one node. It records requests, and can drop them or answer them itself.

import { once } from 'node:events';
import { createServer, type IncomingMessage, request, type ServerResponse } from 'node:http';
import type { AddressInfo } from 'node:net';
import type { TestContext } from 'node:test';

/** What the proxy does with a request. A number is an HTTP status to answer with. */
type Action = 'pass' | 'hang' | 'lose answer' | number;

export class Proxy {
  endpoint = '';
  rule: (path: string) => Action = () => 'pass';
  /** The address that replaces the leader's address in responses, so that clients do not bypass the proxy. */
  leader = '';
  delayMs = 0;
  readonly requests: IncomingMessage[] = [];
  readonly #open = new Set<IncomingMessage>();
  readonly #server = createServer((incoming, outgoing) => this.#serve(incoming, outgoing));

  private constructor(public target: string) {}

  static async start(t: TestContext, target = ''): Promise<Proxy> {
    const proxy = new Proxy(target);
    await once(proxy.#server.listen(0, '127.0.0.1'), 'listening');
    proxy.endpoint = `127.0.0.1:${(proxy.#server.address() as AddressInfo).port}`;
    t.after(() => proxy.#server.close().closeAllConnections());
    return proxy;
  }

  count(pathEnd: string): number {
    return this.requests.filter(({ url }) => url?.endsWith(pathEnd)).length;
  }

  /** The streams of losses that are open. */
  get streams(): IncomingMessage[] {
    return [...this.#open].filter(({ url }) => url?.endsWith('/losses'));
  }

  cut(): void {
    this.#server.closeAllConnections();
  }

  #serve(incoming: IncomingMessage, outgoing: ServerResponse): void {
    this.requests.push(incoming);
    this.#open.add(incoming);
    outgoing.on('close', () => this.#open.delete(incoming));
    const action = this.rule(incoming.url ?? '');
    if (typeof action === 'number') outgoing.writeHead(action).end('<html>');
    if (typeof action === 'number' || action === 'hang') return;
    const pieces: Buffer[] = [];
    incoming.on('data', (piece: Buffer) => pieces.push(piece));
    incoming.on('end', () => this.#forward(incoming, Buffer.concat(pieces), outgoing, action));
  }

  #forward({ url = '', method, headers }: IncomingMessage, body: Buffer, outgoing: ServerResponse, action: Action) {
    const onward = request(`http://${this.target}${url}`, { method, headers, agent: false }, (answer) => {
      outgoing.writeHead(answer.statusCode ?? 0, { ...answer.headers, 'epochd-leader': this.leader });
      if (action === 'pass') setTimeout(() => answer.pipe(outgoing), this.delayMs);
      else outgoing.destroy();
    });
    onward.end(body).on('error', () => outgoing.destroy());
    outgoing.on('close', () => onward.destroy());
  }
}
