// Resumes a grant as a step's attempt, and then ends in the way that its first argument names.

import { connect } from 'epochd';

const [way = '', handle = ''] = process.argv.slice(2);
await connect({ holder: way }).resume(handle, { task: way, attempt: 1 });
console.log('resumed');
if (way === 'exits') process.exit(3);
if (way === 'throws') throw new Error('a bug');
