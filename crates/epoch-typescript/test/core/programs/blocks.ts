// Takes a scope, blocks its event loop until a file exists, and reports the grant's state without yielding.

import { existsSync, writeSync } from 'node:fs';
import { connect, type ConnectOptions, GrantLost } from 'epochd';

const [scope = '', file = '', options = '{}'] = process.argv.slice(2);
const say = (line: string) => writeSync(1, `${line}\n`);

async function main(): Promise<void> {
  await using g = await connect(JSON.parse(options) as ConnectOptions).grant(scope, { proof: true });
  const { signal } = g;
  say('blocked');
  while (!existsSync(file)) Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 20);
  say(signal.aborted ? 'lost' : 'held');
  g.check();
  await g.putRecord('written');
}

main().catch((error: unknown) => say(error instanceof GrantLost ? error.name : String(error)));
