// Resumes a grant as a step, and then ends in the way that its first argument names.

import { connect } from 'epochd';

const [way = '', handle = ''] = process.argv.slice(2);
await connect({ barriers: [] }).resume(handle, { step: 1 });
console.log('resumed');
if (way === 'exits') process.exit(3);
if (way === 'throws') throw new Error('a bug');
