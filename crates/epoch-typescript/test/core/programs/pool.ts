// The examples of typescript.md about pools.

import { connect } from 'epochd';

const client = connect({ holder: 'host-1', barriers: [] });
const address = 'host-1:8080';

function runAgent(sandbox: string, signal: AbortSignal): Promise<void> {
  console.log(sandbox, signal.aborted);
  return Promise.resolve();
}

const sandboxes = Array.from({ length: 50 }, (_, index) => `sandboxes/${index + 1}`);
await client.withAnyGrant(sandboxes, { wait: '5m' }, (g) => runAgent(g.scope, g.signal));

await client.withAllGrants(['accounts/1', 'accounts/2'], async ([from, to]) => {
  await from.putRecord('90');
  await to.putRecord('110');
});

async function follow(signal: AbortSignal, route: (to: string | undefined) => void): Promise<void> {
  for await (const leader of client.follow('scheduler', { signal })) route(leader?.metadata);
}

async function schedule(signal: AbortSignal): Promise<void> {
  // The end of the grant stops the follower.
  console.log('route to', await new Promise((resolve) => void follow(signal, resolve).catch(resolve)));
}
await client.withGrant('scheduler', { wait: 'forever', metadata: address }, (g) => schedule(g.signal));

const g = await client.grant('tasks/7');
const held = await client.list('tasks/');
for (const { scope, holder } of held) console.log(scope, 'is held by', holder);

const handle = await g.detach(); // on the host that drains
await client.withResumed(handle, { step: 1, holder: 'host-2', metadata: 'host-2:8080' }, async (g) => {
  await runAgent(g.scope, g.signal); // on the next host
  await g.release();
});

for await (const event of await client.watch({ prefix: 'tasks/', after: held.cursor })) {
  console.log(event.scope, event.kind, event.holder);
  if (event.kind === 'released') break;
}
