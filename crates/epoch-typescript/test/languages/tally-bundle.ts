// Bundles the workflow once, so that a killed worker restarts without webpack.

import { writeFileSync } from 'node:fs';
import { fileURLToPath } from 'node:url';
import { bundleWorkflowCode, DefaultLogger } from '@temporalio/worker';
import { epochdPlugin } from 'epochd/temporal';

const workflowsPath = fileURLToPath(new URL('tally-workflows.js', import.meta.url));
const { code } = await bundleWorkflowCode({
  workflowsPath,
  logger: new DefaultLogger('ERROR'),
  plugins: [epochdPlugin()],
});
writeFileSync(new URL('tally-workflows.bundle.js', import.meta.url), code);
