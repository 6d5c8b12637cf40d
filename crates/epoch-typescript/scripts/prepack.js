// Builds dist/ for `npm pack`. In a fresh checkout it first installs the build tools.

import { execFileSync } from 'node:child_process';
import { copyFileSync, existsSync, rmSync } from 'node:fs';
import process from 'node:process';
import { compileSources, PACKAGE } from './compile.js';

// Send the tools' output to stderr, because npm prints the packed file's name on stdout.
const run = (program, ...args) => execFileSync(program, args, { stdio: ['ignore', 2, 2] });

process.chdir(PACKAGE);
if (!existsSync('node_modules/esbuild')) {
  run('npm', 'install', '--include=dev', '--no-dry-run', '--no-package-lock', '--no-audit', '--no-fund');
}
rmSync('dist', { recursive: true, force: true });
compileSources(await import('esbuild'), 'dist');
run(process.execPath, 'node_modules/typescript/bin/tsc', '--project', 'tsconfig.build.json');
copyFileSync('../../LICENSE', 'LICENSE');
