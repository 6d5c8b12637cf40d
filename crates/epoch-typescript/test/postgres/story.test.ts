// Tests a late writer with two real processes, SIGSTOP, and a lease that really expires.
//
// EPOCHD_TEST_RUNTIME is the workers' command, such as `bun` or `deno run -A`. If EPOCHD_TEST_PACKED is set
// to the absolute path of a file from `npm pack`, the workers use that package.

import assert from 'node:assert/strict';
import { cpSync, mkdirSync, writeFileSync } from 'node:fs';
import { describe, test, type TestContext } from 'node:test';
import { IS_LONG, run, until } from '../support/cluster.js';
import { DRIVERS } from './drivers.js';
import { admin, env, subject } from './stage.js';

const [runtime = process.execPath, ...flags] = process.env.EPOCHD_TEST_RUNTIME?.trim().split(/\s+/) ?? [];
const packed = process.env.EPOCHD_TEST_PACKED;
const installed = 'story/node_modules/epochd';

mkdirSync(installed, { recursive: true });
writeFileSync('story/package.json', '{"type": "module"}');
for (const name of ['worker.js', 'drivers.js']) cpSync(`test/postgres/${name}`, `story/${name}`);
if (packed) await run('tar', ['-xzf', packed, '-C', installed, '--strip-components=1']);
else for (const name of ['package.json', 'dist']) cpSync(name, `${installed}/${name}`, { recursive: true });
await admin("SELECT epoch_guard.configure('patience', '200 ms')");

async function story(t: TestContext, driver: string, pause: string) {
  const row = subject();
  const options = { cwd: 'story', env, signal: t.signal, killSignal: 'SIGKILL' } as const;
  const worker = (...args: string[]) => run(runtime, [...flags, 'worker.js', driver, row.id, ...args], options);
  const a = worker('a', '5s', pause);
  t.after(() => a.child.kill('SIGKILL'));
  await until(async () => (await row.stored()).length);
  // B gets the scope only when A has stopped, and A's lease has expired.
  assert.equal((await worker('b', '1m')).stdout, 'stored\n');
  a.child.kill('SIGCONT');
  const { stdout } = await a;
  assert.deepEqual(await row.stored(), ['a1', 'b1', 'b2']);
  return { ...row, said: stdout.trim() };
}

describe('the late writer', { concurrency: IS_LONG ? 3 : 6, timeout: 900_000 }, () => {
  for (const driver of IS_LONG ? DRIVERS : ['pg', 'postgres', 'kysely/pg', 'drizzle/postgres']) {
    test(`${driver}: the database refuses a worker that was paused before its write`, async (t) => {
      const { said, fence, refusals } = await story(t, driver, 'before');
      assert.equal(said, `refused at ${String(await fence())}`);
      assert.deepEqual(await refusals(), ['EPOCH_SUPERSEDED']);
    });
  }
  for (const driver of IS_LONG ? DRIVERS : ['kysely/pg', 'postgres3']) {
    test(`${driver}: the successor ends the transaction of a worker that was paused in it`, async (t) => {
      assert.equal((await story(t, driver, 'inside')).said, 'lost');
    });
  }
});
