// Provides a wall clock that the test can shift. PostgreSQL and the gateways read their time from it.

import { chmodSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { run, setting } from '../../support/cluster.js';

export interface Clock {
  /** A process with these environment variables follows this clock. */
  variables: Record<string, string>;
  shift(seconds: number): void;
}

export async function shiftableClock(): Promise<Clock> {
  const folder = mkdtempSync(join(tmpdir(), 'epochd-clock-'));
  process.once('exit', () => rmSync(folder, { recursive: true }));
  const library = join(folder, 'clock.so');
  const file = join(folder, 'shift');
  const source = join(setting('EPOCHD_TEST_PACKAGE'), '../../tests/shims/shifted_clock.c');
  await run('cc', ['-shared', '-fPIC', '-O2', '-o', library, source, '-ldl']);
  writeFileSync(file, Int32Array.of(0));
  // Make the files readable by all, because PostgreSQL may run as another user.
  for (const path of [folder, library, file]) chmodSync(path, 0o755);
  return {
    variables: { LD_PRELOAD: library, SHIFTED_CLOCK_FILE: file },
    shift: (seconds) => writeFileSync(file, Int32Array.of(seconds), { flag: 'r+' }),
  };
}
