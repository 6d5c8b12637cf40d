// The error for a client that would take each call's grant from the async context.

import { upgradeStep, UsageError } from '../errors.js';
import { hasProperty } from '../values.js';

export function unbound(cause: string): UsageError {
  return new UsageError(
    `${cause}; in each block, use gateway.bind(g).fetch or fenceTools(client, { grant: g }), and list the plain ` +
      `client in \`barriers\` ${upgradeStep('Bind each client to its grant')}`,
  );
}

export function refuseOptions(callee: string, options: unknown, names: string[]): void {
  const name = names.find((each) => hasProperty(options, each));
  if (name) throw unbound(`${callee} takes no ${name}`);
}
