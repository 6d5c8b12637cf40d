// Verifies the certificate on each line of stdin, and prints the answer.
// tests/tests/system/verifiers/panel.rs describes the lines.

import { createInterface } from 'node:readline';
import { Refused, Verifier } from 'epochd';

const verifiers = { 1: new Verifier(), 2: new Verifier({ signatures: 2 }) };
for await (const line of createInterface({ input: process.stdin })) {
  const { token, scope, signatures } = JSON.parse(line) as { token: string; scope: string; signatures: 1 | 2 };
  try {
    const { incarnation, epoch, holder } = await verifiers[signatures].verify(token, scope);
    console.log(['accepted', incarnation, epoch, holder].join(' '));
  } catch (error) {
    if (!(error instanceof Refused)) throw error;
    console.log([error.http.status, error.reason].join(' '));
  }
}
