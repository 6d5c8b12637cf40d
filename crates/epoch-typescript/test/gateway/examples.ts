// The examples of the pages "Fence an HTTP API" and "Fence an agent's tools".

import { Client, StreamableHTTPClientTransport } from '@modelcontextprotocol/client';
import { connect } from 'epochd';
import { fenceTools, Gateway } from 'epochd/gateway';

export async function sendMail(url: string): Promise<Response> {
  const mail = new Gateway(url);
  const sent = await connect().withGrant('jobs/42', { wait: '30s', barriers: [mail] }, (g) =>
    mail.bind(g).fetch('/mail', { method: 'POST', body: 'Hello, Ada', headers: { 'Idempotency-Key': 'greeting-42' } }),
  );
  return sent;
}

export async function callTool(url: string): Promise<unknown> {
  const mail = new Client({ name: 'mailer', version: '1' });
  await mail.connect(new StreamableHTTPClientTransport(new URL(url)));
  const result = await connect().withGrant('jobs/42', { wait: '30s', barriers: [mail] }, (g) =>
    fenceTools(mail, { grant: g }).callTool({ name: 'send', arguments: { to: 'grace' } }),
  );
  await mail.close();
  return result.content;
}
