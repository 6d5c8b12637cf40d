// The examples of typescript.md.

import { setTimeout as sleep } from 'node:timers/promises';
import { connect, GrantLost, scope } from 'epochd';

const client = connect();
const crawl = (page: number, signal: AbortSignal) => sleep(page, undefined, { signal });

try {
  await client.withGrant(scope('sites/{site}', { site: 'acme' }), { wait: '30s' }, async (g) => {
    const { text = '0' } = await g.getRecord(); // where the last holder stopped
    for (let page = Number(text) + 1; page <= 3; page++) {
      await crawl(page, g.signal);
      await g.putRecord(String(page));
    }
  });
} catch (error) {
  if (!(error instanceof GrantLost)) throw error;
  console.log(`another worker goes on: ${error.message}`);
}
