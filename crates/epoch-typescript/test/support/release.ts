// Builds the npm package of an earlier release from the repository's history.

import { cpSync, mkdirSync, realpathSync, symlinkSync } from 'node:fs';
import { join, resolve } from 'node:path';
import { pathToFileURL } from 'node:url';
import * as esbuild from 'esbuild';
import { run, setting } from './cluster.js';

/** Workers of this release must be able to share a queue with today's. */
const COMMIT = 'ef3c6c9f';

/** Returns a folder with a copy of the compiled tests. A program in that copy imports the release as `epochd`. */
export async function buildEarlierRelease(): Promise<string> {
  const folder = resolve(`release-${process.pid}`);
  mkdirSync(folder);
  const archive = join(folder, 'sources.tar');
  await run('git', ['archive', `--output=${archive}`, COMMIT], { cwd: setting('EPOCHD_TEST_PACKAGE') });
  await run('tar', ['-xf', archive, 'package.json', 'scripts', 'src'], { cwd: folder });
  const { compileSources } = (await import(pathToFileURL(join(folder, 'scripts/compile.js')).href)) as {
    compileSources: (tool: typeof esbuild, outdir: string) => void;
  };
  compileSources(esbuild, join(folder, 'dist'));
  // Some programs import a module of the package by its path under `src`.
  cpSync(join(folder, 'dist'), join(folder, 'src'), { recursive: true });
  cpSync('test', join(folder, 'test'), { recursive: true });
  symlinkSync(realpathSync('node_modules'), join(folder, 'node_modules'));
  return folder;
}
