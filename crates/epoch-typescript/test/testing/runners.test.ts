// Runs test suites as users would write them, each in its own project and with its own test runner.

import assert from 'node:assert/strict';
import { spawn } from 'node:child_process';
import { once } from 'node:events';
import { cpSync, mkdirSync, mkdtempSync, readdirSync, writeFileSync } from 'node:fs';
import { resolve } from 'node:path';
import { test } from 'node:test';
import { IS_LONG, run, until } from '../support/cluster.js';

const SUITE = `
import { connect, GrantLost } from 'epochd';
import { startCluster } from 'epochd/testing';
const client = connect({ ttl: '10m' });
const cluster = await startCluster();
beforeEach(() => cluster.reset());
afterAll(() => cluster.stop());
test('a grant is left behind', async () => {
  expect(process.env.EPOCH_PIN).toBe(cluster.pin);
  await client.grant('x');
}, 60000);
test.each(['real', 'fake'])('it expires under %s timers', async (timers) => {
  if (timers === 'fake') mocks.useFakeTimers();
  await expect(client.withGrant('x', () => cluster.expire('x'))).rejects.toBeInstanceOf(GrantLost);
}, 60000);`;

const RUNNERS = {
  jest: ["import { jest as mocks } from '@jest/globals';", 'jest/bin/jest.js', '--transform={}', '--cacheDirectory=c'],
  vitest: ["import { vi as mocks } from 'vitest';", 'vitest/vitest.mjs', 'run', '--globals'],
} as const;

function project(source: string) {
  const cwd = resolve(mkdtempSync('project-'));
  for (const name of ['package.json', 'dist']) cpSync(name, `${cwd}/node_modules/epochd/${name}`, { recursive: true });
  mkdirSync(`${cwd}/tmp`);
  writeFileSync(`${cwd}/package.json`, '{"type": "module"}');
  writeFileSync(`${cwd}/user.test.js`, source);
  const env = { ...process.env, TMPDIR: `${cwd}/tmp`, EPOCHCTL_ENDPOINTS: '://', EPOCHD_DATA_DIR: 'real' };
  return { cwd, env: { ...env, NODE_TEST_CONTEXT: undefined }, timeout: 180_000 };
}

for (const [name, [imports, program, ...args]] of Object.entries(RUNNERS)) {
  test(`a suite passes in ${name}`, async () => {
    const command = ['--experimental-vm-modules', resolve('node_modules', program), ...args];
    const { stdout, stderr } = await run(process.execPath, command, project(imports + SUITE));
    assert.match(stdout + stderr, /3 passed/);
  });
}

test('a suite passes in a Jest that compiles the package to CommonJS', async () => {
  const start = 'let cluster; beforeAll(async () => { cluster = await startCluster(); }, 60000);';
  const options = project(`const mocks = jest; ${SUITE.replace('const cluster = await startCluster();', start)}`);
  const jest = {
    transform: { '\\.js$': './compile.cjs' },
    transformIgnorePatterns: ['/node_modules/(?!epochd/)'],
  };
  writeFileSync(`${options.cwd}/package.json`, JSON.stringify({ jest }));
  // Like ts-jest, this transform leaves `import.meta` unchanged.
  const compiler = `const ts = require('typescript'), options = { module: 'commonjs', target: 'es2022' };
    exports.process = (source) => ({ code: ts.transpile(source, options) });`;
  writeFileSync(`${options.cwd}/compile.cjs`, compiler);
  const command = [resolve('node_modules/jest/bin/jest.js'), '--cacheDirectory=c'];
  assert.match((await run(process.execPath, command, options)).stderr, /3 passed/);
});

/** A program to run under fake timers. Each of its steps depends on one of the package's timers or clocks. */
const UNDER_FAKE_TIMERS = `
const { default: assert } = await import('node:assert');
const { connect } = await import('epochd');
const cluster = await (await import('epochd/testing')).startCluster();
await assert.rejects(cluster.waitUntilHeld('x', { timeout: '200ms' }), /nobody/);
const lost = connect().withGrant('x', () => cluster.expire('x'));
await assert.rejects(lost, { name: 'GrantLost' });
await cluster.stop();
await assert.rejects(connect({ endpoints: cluster.endpoints, deadline: '100ms' }).grant('x'), { name: 'Unavailable' });
const { wallMs } = await import('./node_modules/epochd/dist/clock.js');
assert.ok(Date.now() === 0 && wallMs() > 0);`;
const IN_A_TEST = `test('it', async () => { ${UNDER_FAKE_TIMERS} }, 60000);`;
const SINON = "(await import('@sinonjs/fake-timers')).install";

const EARLY_FAKES = {
  'node:test': [`(await import('node:test')).mock.timers.enable(); ${UNDER_FAKE_TIMERS}`, 'user.test.js'],
  Sinon: [`${SINON}({ toNotFake: ['nextTick'] }); ${UNDER_FAKE_TIMERS}`, 'user.test.js'],
  Vitest: [`vi.useFakeTimers({ now: 0 }); ${IN_A_TEST}`, '../node_modules/vitest/vitest.mjs', 'run', '--globals'],
  Jest: [
    IN_A_TEST,
    '../node_modules/jest/bin/jest.js',
    `--config=${JSON.stringify({ fakeTimers: { enableGlobally: true, now: 0 }, transform: {}, cacheDirectory: 'c' })}`,
  ],
} as const;

for (const [name, [source, ...args]] of Object.entries(EARLY_FAKES).slice(0, IS_LONG ? undefined : 1)) {
  test(`the fake timers of ${name} may be on before the import`, async () => {
    await run(process.execPath, ['--experimental-vm-modules', ...args], project(source));
  });
}

test('a fake process.nextTick is named at once', async () => {
  const options = project(`${SINON}(); await (await import('epochd/testing')).startCluster();`);
  await assert.rejects(run(process.execPath, ['user.test.js'], options), /UsageError: .*process.nextTick/);
});

for (const [name, end] of Object.entries({ 'forgets to stop': '', 'is killed': 'process.kill(0, 9)' })) {
  test(`a process that ${name} leaves nothing behind`, async () => {
    const options = project(`
      const { endpoints } = await (await import('epochd/testing')).startCluster();
      process.stdout.write(endpoints[0], () => { ${end} });`);
    const child = spawn(process.execPath, ['user.test.js'], { ...options, detached: true });
    const [endpoint, exit] = await Promise.all([once(child.stdout, 'data'), once(child, 'exit')]);
    assert.deepEqual(exit, end ? [null, 'SIGKILL'] : [0, null]);
    await until(() => readdirSync(options.env.TMPDIR).length === 0);
    await assert.rejects(fetch(`http://${String(endpoint)}/livez`));
  });
}
