// A resource that is built from `Verifier` and `admit`. It stores one text for each path.

import { once } from 'node:events';
import { createServer } from 'node:http';
import type { AddressInfo } from 'node:net';
import { text } from 'node:stream/consumers';
import type { TestContext } from 'node:test';
import { admit, Refused, Verifier, type VerifierOptions } from 'epochd';
import { Gateway } from 'epochd/gateway';

export async function startResource(t: TestContext, options: VerifierOptions) {
  const verifier = new Verifier(options);
  const rows = new Map<string, { fence: string; body: string }>();
  const server = createServer((request, response) => {
    const scope = request.url?.slice(1) ?? '';
    const write = async () => {
      const body = await text(request);
      const certificate = await verifier.verify(request.headers['epoch-certificate'], scope);
      rows.set(scope, { fence: admit(certificate, rows.get(scope)?.fence), body });
      response.end();
    };
    write().catch((error: unknown) => {
      if (!(error instanceof Refused)) throw error;
      response.writeHead(error.http.status, error.http.headers).end(JSON.stringify(error.http.problem));
    });
  });
  await once(server.listen(0, '127.0.0.1'), 'listening');
  t.after(() => {
    verifier.close();
    server.close().closeAllConnections();
  });
  const gateway = new Gateway(`http://127.0.0.1:${(server.address() as AddressInfo).port}`);
  /** Writes without a library, as a worker that has not noticed its loss. */
  const put = (scope: string, certificate: string) =>
    fetch(`${gateway.url}/${scope}`, { method: 'PUT', headers: { 'epoch-certificate': certificate }, body: 'raw' });
  return { gateway, rows, put };
}
