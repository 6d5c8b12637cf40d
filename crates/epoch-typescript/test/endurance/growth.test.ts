// This test runs one-time jobs for ten retention periods. It then tries a late write to a scope that the guards
// have forgotten. EPOCHD_PERIOD_SECONDS is the retention period, and EPOCHD_JOBS_PER_SECOND the rate.

import assert from 'node:assert/strict';
import { cpSync, rmSync } from 'node:fs';
import { test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { type Nodes, until } from '../support/cluster.js';
import { ADMITTED } from './bare-writes.js';
import { shiftableClock } from './growth/clock.js';
import { type Guard, startGuards } from './growth/guards.js';
import { grown, runLoad } from './growth/load.js';
import { LONG_RUN, Site, wholeSetting } from './site.js';

const SCOPE = 'jobs/late';
const NODES = [1, 2, 3];
/**
 * If a certificate was issued within this time after a gateway's start, the gateway checks it with the cluster.
 * The test waits out this time. Otherwise the cluster would refuse the late write, and the test could not see
 * whether the guard's floor refuses it.
 */
const CLUSTER_ASKED_MS = 31_000;
const periodSeconds = wholeSetting('EPOCHD_PERIOD_SECONDS', 24);
const jobsPerSecond = wholeSetting('EPOCHD_JOBS_PER_SECOND', 20);
const period = `${periodSeconds}s`;

test('one-time jobs through ten retention periods', LONG_RUN, async (t) => {
  const clock = await shiftableClock();
  const site = await Site.start(t, { nodes: { EPOCHD_TASK_RETENTION: period }, guards: clock.variables });
  const { nodes } = site;
  const guards = await startGuards(site);
  for (const { store } of guards) {
    await nodes.epochctl('guard', 'install', `--database=${store.address}`, `--set=intent_age=${period}`);
    await nodes.epochctl('guard', 'forget', `--database=${store.address}`, 'jobs/', `--after=${period}`);
  }
  await sleep(CLUSTER_ASKED_MS);
  const old = await takeAndWrite(nodes, guards);
  const heldAtMs = Date.now();
  await copyDisks(nodes, 'node', 'saved');
  await nodes.epochctl('revoke', SCOPE);
  await takeAndWrite(nodes, guards);
  await nodes.epochctl('revoke', SCOPE);

  const measured = await runLoad(site, guards, { periods: 10, periodSeconds, jobsPerSecond, recordTtl: period });
  await t.test('nothing has grown by more than 20 % since the second', () => assert.deepEqual(grown(measured), []));

  await t.test('a late write to a forgotten scope is refused', () => requireRefused(guards, old.certificate));

  await t.test("it is refused with the guards' clocks set back to when the grant was held", async (step) => {
    const backMs = Date.now() - heldAtMs;
    clock.shift(-Math.floor(backMs / 1000));
    step.after(() => clock.shift(0));
    await requireRefused(guards, old.certificate);
    for (const guard of guards) assert.ok((await guard.nowMs()) < heldAtMs + backMs / 2, `${guard.name}: its clock`);
  });

  await t.test("it is refused after a rollback of all the cluster's disks has revived the grant", async () => {
    await assert.rejects(old.certify());
    await copyDisks(nodes, 'saved', 'node');
    const fresh = await old.certify();
    assert.notEqual(fresh, old.certificate);
    for (const certificate of [old.certificate, fresh]) await requireRefused(guards, certificate);
  });

  await t.test('a new grant of that scope writes', async () => {
    await nodes.epochctl('revoke', SCOPE);
    await takeAndWrite(nodes, guards);
  });
});

/**
 * Acquires the scope, and writes through each guard. The session's TTL outlasts the test, so it needs no keepalive.
 */
async function takeAndWrite(nodes: Nodes, guards: Guard[]) {
  type Answer = Record<'session_id' | 'certificate' | 'epoch', string>;
  const call = async (...args: string[]) => JSON.parse(await nodes.epochctl(...args, '--output=json')) as Answer;
  const session = `--session=${(await call('session', 'open', '--holder=worker', '--ttl=12h')).session_id}`;
  const { certificate, epoch } = await call('acquire', SCOPE, session);
  for (const guard of guards) {
    assert.deepEqual(await guard.writeBare(SCOPE, certificate), ADMITTED, guard.name);
    assert.ok(await guard.store.hasFence(SCOPE), guard.name);
  }
  return { certificate, certify: async () => (await call('certify', SCOPE, session, `--epoch=${epoch}`)).certificate };
}

/** Stops all nodes, replaces each one's folder `to` with its folder `from`, and starts them. */
async function copyDisks(nodes: Nodes, from: string, to: string): Promise<void> {
  await Promise.all(NODES.map((node) => nodes.kill(node)));
  for (const node of NODES) {
    rmSync(`${nodes.folder}/${to}${node}`, { recursive: true, force: true });
    cpSync(`${nodes.folder}/${from}${node}`, `${nodes.folder}/${to}${node}`, { recursive: true });
  }
  for (const node of NODES) nodes.serve(node);
  await until(() => nodes.epochctl('revoke', '--free', 'ready'));
}

/**
 * Requires that each guard refuses the certificate because of its floor, and not because of a fence, the
 * certificate's times or the cluster's answer.
 */
async function requireRefused(guards: Guard[], certificate: string): Promise<void> {
  for (const guard of guards) {
    assert.equal(await guard.store.hasFence(SCOPE), false, `${guard.name}: the scope is not forgotten`);
    const effects = await guard.effects();
    const { reason, message } = await guard.writeBare(SCOPE, certificate);
    console.log(`${guard.name}: ${reason}: ${message}`);
    assert.equal(reason, 'EPOCH_SUPERSEDED', guard.name);
    assert.match(message, /forgot.*acquire/);
    assert.equal(await guard.effects(), effects, guard.name);
  }
}
