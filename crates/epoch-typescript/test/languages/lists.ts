// Prints the records or the held scopes under job/, or holds the scope `kept` until stdin ends.

import { text } from 'node:stream/consumers';
import { connect } from 'epochd';

const client = connect();
if (process.argv[2] === 'listRecords') {
  console.log(JSON.stringify(await client.listRecords('job/')));
} else if (process.argv[2] === 'list') {
  console.log(JSON.stringify(await client.list('job/')));
} else {
  await client.withGrant('kept', { ttl: '9s' }, async (g) => {
    await text(process.stdin);
    g.signal.throwIfAborted();
  });
}
