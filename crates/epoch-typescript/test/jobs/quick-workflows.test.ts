// Runs the main cases of `withWorkflowGrant`. `slow/workflows.test.ts` has the others.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { activityInfo } from '@temporalio/activity';
import { currentGrant, type Grant, GrantLost } from 'epochd';
import { nodes } from '../postgres/stage.js';
import { until } from '../support/cluster.js';
import { warningsWith } from '../support/warnings.js';
import { Hang, outcomeOf, pool, renewalOf, running, type Running, stateOf, story } from './workflows.js';

test('two workflows that read in one activity and write in the next lose no update', async (t) => {
  const hang = new Hang(t);
  const { id, scope, serve, run, insert, stored } = story(t);
  await serve({
    async read(amount: number) {
      const [total = 0] = await stored();
      await hang.wait();
      return Number(total) + amount;
    },
    write: (total: number) =>
      currentGrant().transaction(pool, async (tx) => {
        const { rowCount } = await tx.query('UPDATE report SET body = $2 WHERE id = $1', [id, total]);
        if (rowCount === 0) await tx.query(insert(String(total)));
      }),
  });
  const add = (input: number) => run(['read', 'write'], { input }, { workflowId: `${id}+${input}` });
  const runs = await Promise.all([add(1), add(10)]);
  await hang.reached();
  await until(async () => (await stateOf(scope)).waiting === 1);
  hang.end();
  await Promise.all(runs.map((each) => each.result()));
  assert.deepEqual(await stored(), ['11']);
  assert.equal((await stateOf(scope)).held, false);
  assert.equal(warningsWith('currentGrant()'), 0);
});

test('after a terminate, the next run replaces the zombie', async (t) => {
  const hang = new Hang<Grant>(t);
  const { serve, run, write, stored, refusals } = story(t);
  let heldMs = 0;
  await serve({
    stuck: () => hang.wait(currentGrant()),
    async next() {
      heldMs = performance.now();
      await write('next');
    },
  });
  const first = await run(['stuck']);
  const zombie = await hang.reached();
  await first.terminate();
  const startMs = performance.now();
  await (await run(['next'])).result();
  t.diagnostic(`from starting the next run until its first step runs: ${(heldMs - startMs).toFixed(0)} ms`);
  await until(() => zombie.signal.aborted);
  await assert.rejects(write('zombie', zombie), GrantLost);
  assert.deepEqual([await stored(), await refusals()], [['next'], ['EPOCH_SUPERSEDED']]);
});

test("a step's stuck attempt does not write after its retry and the next step", async (t) => {
  const hang = new Hang<Running>(t);
  const { id, scope, serve, run, write, stored, refusals } = story(t);
  await serve({
    draft: () => (activityInfo().attempt === 1 ? hang.wait(running()) : write('draft').then(() => 'done')),
    final: () => write('final').then(() => 'done'),
  });
  const workflow = await run(['draft', 'final', 'await signal']);
  const stuck = await hang.reached();
  await stuck.retry();
  await until(async () => (await stored()).length === 2);
  assert.equal(await outcomeOf(write('late', stuck.g)), 'AttemptReplaced');
  await renewalOf(workflow);
  await workflow.signal('go');
  await workflow.result();
  assert.equal((await nodes.get(`/v1/task?task=temporal-run/default/${id}/${scope}`)).attempt, 0);
  assert.deepEqual([await stored(), await refusals()], [['draft', 'final'], ['EPOCH_SUPERSEDED']]);
});

test('a step goes on while the one beside it is retried', async (t) => {
  const [first, second] = [new Hang<Running>(t), new Hang<Running>(t)];
  const { serve, run, write, stored } = story(t);
  await serve({ first: () => first.wait(running()), second: () => second.wait(running()) });
  const workflow = await run([['first', 'second']]);
  const [stuck, beside] = [await first.reached(), await second.reached()];
  assert.equal(stuck.g.epoch, beside.g.epoch);
  await stuck.retry();
  const retry = await first.reached();
  assert.equal(await outcomeOf(write('late', stuck.g)), 'AttemptReplaced');
  await write('beside', beside.g);
  await write('retry', retry.g);
  assert.deepEqual([await stored(), beside.g.epoch, beside.g.lost], [['beside', 'retry'], retry.g.epoch, false]);
  first.end();
  second.end();
  await workflow.result();
});
