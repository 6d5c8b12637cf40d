// Runs the tests whose paths begin with one of the arguments, or all tests. Options go to `node --test`:
//   node scripts/test.js test/core/grants --test-name-pattern=revoke
// Each run compiles into a temporary folder, so several can run at once. The tests need
// `scripts/tools node`, and the programs from `cargo build`. EPOCHD_BIN, EPOCHCTL_BIN, EPOCH_GATEWAY_BIN
// and LAUNCH_POSTGRES_BIN override the programs' paths.
// test/jobs also needs `temporal` and `valkey-server` on the PATH.
// To test a file from `npm pack` instead of the sources, put its absolute path in EPOCHD_TEST_PACKED.

import { execFileSync, spawnSync } from 'node:child_process';
import { mkdtempSync, readdirSync, rmSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join, resolve } from 'node:path';
import process from 'node:process';
import { PACKAGE } from './compile.js';

const target = resolve(PACKAGE, '../..', process.env.CARGO_TARGET_DIR ?? 'target');
const options = process.argv.slice(2).filter((argument) => argument.startsWith('-'));
const prefixes = process.argv.slice(2).filter((argument) => !argument.startsWith('-'));
const files = readdirSync(join(PACKAGE, 'test'), { recursive: true })
  .map((file) => join('test', file))
  .filter((file) => file.endsWith('.test.ts'))
  .filter((file) => prefixes.length === 0 || prefixes.some((prefix) => file.startsWith(prefix)))
  .map((file) => file.replace(/ts$/, 'js'));
if (files.length === 0) throw new Error(`no test's path begins with ${prefixes.join(' or ')}`);

const inherited = Object.entries(process.env).filter(([name]) => !name.startsWith('EPOCHCTL_'));
const env = { ...Object.fromEntries(inherited), EPOCHD_TEST_PACKAGE: PACKAGE };
for (const program of ['epochd', 'epochctl', 'epoch-gateway', 'launch-postgres']) {
  const name = `${program.toUpperCase().replace('-', '_')}_BIN`;
  env[name] = resolve(process.env[name] ?? join(target, 'debug', program));
}

const cwd = mkdtempSync(join(tmpdir(), 'epochd-typescript-'));
try {
  execFileSync(process.execPath, [join(PACKAGE, 'scripts/lay-out.js'), cwd], { stdio: 'inherit' });
  const args = ['--enable-source-maps', '--test', '--test-reporter=spec', ...options, ...files];
  process.exitCode = spawnSync(process.execPath, args, { cwd, env, stdio: 'inherit' }).status ?? 1;
} finally {
  rmSync(cwd, { recursive: true, force: true });
}
