// Turns TypeScript into JavaScript, without checking types.

import { readdirSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { fileURLToPath, URL } from 'node:url';

export const PACKAGE = fileURLToPath(new URL('..', import.meta.url));
const SETTINGS = { absWorkingDir: PACKAGE, platform: 'node', target: 'node26', format: 'esm' };

/** Compiles each file of one of the package's folders. */
export function compileFolder(esbuild, folder, outdir, sourcemap = false) {
  const entryPoints = readdirSync(join(PACKAGE, folder), { recursive: true })
    .filter((file) => /(?<!\.d)\.ts$/.test(file))
    .map((file) => join(folder, file));
  esbuild.buildSync({ ...SETTINGS, entryPoints, outbase: folder, outdir, sourcemap });
}

export function compileSources(esbuild, outdir, sourcemap = false) {
  compileFolder(esbuild, 'src', outdir, sourcemap);
  // Embed the keepalive thread as a string. Bundlers would lose a separate file, or rewrite a function's source.
  const thread = { entryPoints: ['src/keepalive/thread.ts'], bundle: true, write: false };
  const [{ text }] = esbuild.buildSync({ ...SETTINGS, ...thread, format: 'cjs' }).outputFiles;
  const source = `export const THREAD_SOURCE = ${JSON.stringify(text)};\n`;
  writeFileSync(join(outdir, 'keepalive/thread-source.js'), source);
}
