// Compiles the package, its tests and the manual's examples into an empty folder:
//   node scripts/lay-out.js FOLDER
// A program in that folder imports the package as `epochd`. If EPOCHD_TEST_PACKED names a file from `npm pack`,
// that file is unpacked instead of the sources.

import { execFileSync } from 'node:child_process';
import { cpSync, symlinkSync } from 'node:fs';
import { createRequire } from 'node:module';
import { join, resolve } from 'node:path';
import process from 'node:process';
import { compileFolder, compileSources, PACKAGE } from './compile.js';

const cwd = resolve(process.argv[2]);
const target = resolve(PACKAGE, '../..', process.env.CARGO_TARGET_DIR ?? 'target');
const modules = process.env.EPOCHD_TEST_NODE_MODULES ?? join(target, 'tools/node/node_modules');

for (const name of ['package.json', 'test']) {
  cpSync(join(PACKAGE, name), join(cwd, name), { recursive: true });
}
symlinkSync(modules, join(cwd, 'node_modules'));
symlinkSync('dist', join(cwd, 'src'));
const esbuild = createRequire(join(cwd, 'package.json'))('esbuild');
const packed = process.env.EPOCHD_TEST_PACKED;
if (packed) execFileSync('tar', ['-xzf', packed, '--strip-components=1'], { cwd });
else compileSources(esbuild, join(cwd, 'dist'), 'inline');
compileFolder(esbuild, 'test', join(cwd, 'test'), 'inline');
compileFolder(esbuild, '../epochd/docs/examples', join(cwd, 'examples'));
