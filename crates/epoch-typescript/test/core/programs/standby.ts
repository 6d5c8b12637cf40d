// Waits to lead, with a short TTL. usage: node standby.js SCOPE WAIT

import { connect } from 'epochd';

const [scope = '', wait] = process.argv.slice(2);
const g = await connect({ ttl: '2s' }).grant(scope, { wait });
console.log(`leads ${g.scope}`);
