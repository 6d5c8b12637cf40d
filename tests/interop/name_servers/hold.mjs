// Holds the scope `typescript` until the file `done` exists. Fails if the grant is lost.

import { existsSync, writeFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { resolve } from 'node:path';
import { setTimeout } from 'node:timers/promises';
import { compileSources } from '../../../crates/epoch-typescript/scripts/compile.js';

compileSources(createRequire(`${process.env.EPOCHD_TEST_NODE_MODULES}/`)('esbuild'), resolve('dist'));
writeFileSync('dist/package.json', '{"type": "module"}');
const { connect } = await import(resolve('dist/index.js'));

await connect().withGrant('typescript', { ttl: '5s' }, async (grant) => {
  writeFileSync('typescript.holds', '');
  while (!existsSync('done')) {
    grant.check();
    await setTimeout(100);
  }
});
