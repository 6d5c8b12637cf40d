// Tests the result of `npm pack` in an empty folder, as a new user would install it.

import assert from 'node:assert/strict';
import { cpSync, mkdirSync, mkdtempSync, readdirSync, rmSync, symlinkSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join, resolve } from 'node:path';
import { after, test } from 'node:test';
import { admin, env } from './postgres/stage.js';
import { IS_LONG, run, setting } from './support/cluster.js';

const folder = mkdtempSync(join(tmpdir(), 'epochd-packed-'));
after(() => rmSync(folder, { recursive: true }));
const cwd = join(folder, 'app');
const tsc = (options: string) => run(resolve('node_modules/.bin/tsc'), `--strict ${options}`.split(' '), { cwd });

async function pack(): Promise<string> {
  const [sources, copy] = [setting('EPOCHD_TEST_PACKAGE'), join(folder, 'crates/package')];
  cpSync(sources, copy, { recursive: true, filter: (path) => !path.endsWith('node_modules') });
  cpSync(join(sources, '../../LICENSE'), join(folder, 'LICENSE'));
  symlinkSync(resolve('node_modules'), join(copy, 'node_modules'));
  return join(copy, (await run('npm', ['pack', '--silent'], { cwd: copy })).stdout.trim());
}

test('ten lines of TypeScript make a guarded write', async () => {
  const packed = process.env.EPOCHD_TEST_PACKED ?? (await pack());
  mkdirSync(cwd);
  writeFileSync(join(cwd, 'package.json'), '{}');
  await run('npm', ['install', '--offline', '--no-audit', packed], { cwd });
  assert.deepEqual(readdirSync(join(cwd, 'node_modules')), ['.package-lock.json', 'epochd']);
  for (const name of ['pg', '@types']) symlinkSync(resolve('node_modules', name), join(cwd, 'node_modules', name));
  cpSync('test/core/programs/report.ts', join(cwd, 'report.mts'));
  await tsc('--skipLibCheck --types node --module nodenext --target es2022 --lib es2022 report.mts');

  await admin('ALTER TABLE report ADD PRIMARY KEY (id)');
  // Bun and Deno run TypeScript and `await using` without compilation.
  const other = process.env.EPOCHD_TEST_RUNTIME?.split(' ').concat('report.mts');
  const [command = '', ...args] = other ?? [process.execPath, 'report.mjs'];
  const { stdout } = await run(command, args, { cwd, env, timeout: 60_000 });
  assert.match(stdout, /^written at epoch \d+\n$/);
  assert.deepEqual(await admin('SELECT body FROM report'), [stdout.trim()]);
});

test("Temporal's webpack bundles a workflow with the installed package", async () => {
  symlinkSync(resolve('node_modules/@temporalio'), join(cwd, 'node_modules/@temporalio'));
  for (const name of ['temporal_workflow.ts', 'temporal_workflow_worker.ts']) {
    cpSync(join(setting('EPOCHD_TEST_PACKAGE'), '../epochd/docs/examples', name), join(cwd, name));
  }
  await tsc('--noEmit --skipLibCheck --types node --module esnext --moduleResolution bundler temporal_workflow.ts');
  writeFileSync(join(cwd, 'mistaken.ts'), "export { connect, GrantLost, scope } from 'epochd';");
  const source = `import { bundleWorkflowCode } from '@temporalio/worker';
    import { epochdPlugin } from 'epochd/temporal';
    for (const name of ['temporal_workflow.ts', 'mistaken.ts']) {
      const workflowsPath = process.cwd() + '/' + name;
      const { code } = await bundleWorkflowCode({ workflowsPath, plugins: [epochdPlugin()] });
      console.log(code.includes('epochd.acquire'), code.includes('does not work in a Temporal workflow'));
    }`;
  const { stdout } = await run(process.execPath, ['--input-type=module', '--eval', source], { cwd });
  assert.equal(stdout, 'true false\ntrue true\n');
});

test("the types work under other settings, also without Node.js's", { skip: !IS_LONG }, async () => {
  const source = `import { connect, GrantLost, ScopeHeld } from 'epochd';
    export * as bullmq from 'epochd/bullmq';
    export * as gateway from 'epochd/gateway';
    export * as testing from 'epochd/testing';
    export const epoch: Promise<number> = connect({ fetch, token: undefined }).withGrant('a', (g) => g.epoch);
    export const why = (e: GrantLost | ScopeHeld) => (e instanceof ScopeHeld ? '' : e.reason);`;
  writeFileSync(join(cwd, 'user.ts'), source);
  for (const options of [
    '--module esnext --moduleResolution bundler --target es2017 --exactOptionalPropertyTypes',
    '--module nodenext --types node --lib es2020',
    '--module commonjs --moduleResolution node10 --ignoreDeprecations 6.0 --target es2020',
  ]) {
    await tsc(`--noEmit ${options} user.ts`);
  }
  await run(process.execPath, ['--eval', "require('epochd').scope('a', {})"], { cwd });
});
