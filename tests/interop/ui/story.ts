// Creates a history for one scope, whose holders each lose it in a different way.

import assert from 'node:assert/strict';

import { type Cluster, until } from './cluster.js';

export const STORY_SCOPE = 'billing/close-of-day';
export const LONG_HOLDER = 'ops/kubernetes/prod-eu-west-1/billing/settlement-worker-7c9d8f6b54-x2lqp';
/** The timeline's labels, latest first. */
export const STORY = ['held', 'stalled', 'TTL ran out', 'revoked', 'transferred', 'released'];

/** Calls `whileStalled` once the leader has refused a keepalive. */
export async function playStory(cluster: Cluster, whileStalled: () => Promise<void>): Promise<void> {
  const scope = STORY_SCOPE;
  const open = (holder: string, terms = {}) =>
    cluster.call<{ session_id: string; session: string }>('/v1/sessions', { holder, ttl: '1h', ...terms });
  const request = async (holder: string, terms = {}) => {
    const { session_id } = await open(holder, terms);
    return { scope, session_id, request_id: 1, wait: '1h', metadata: '{"run": 4127, "region": "eu"}' };
  };
  const hold = async (holder: string, terms = {}) => {
    const acquire = await request(holder, terms);
    const { epoch } = await cluster.call<{ epoch: number }>('/v1/acquire', acquire);
    return { scope, epoch, session_id: acquire.session_id };
  };

  await cluster.call('/v1/release', await hold('ops/settler-1'));
  await cluster.call('/v1/transfer', { ...(await hold('ops/settler-2')), to: (await open('ops/settler-3')).session });
  await cluster.call('/v1/revoke', { scope });
  await hold('ops/settler-4', { ttl: '2s' });
  const { session_id } = await hold('ops/settler-5', { ttl: '8s', stall_limit: '1s' });
  await until(async () => {
    assert(!(await cluster.post(`/v1/sessions/${session_id}/keepalive`, { progress: 1 })).ok);
  });
  await whileStalled();
  await hold(LONG_HOLDER, { stall_limit: '10m' });
  for (const holder of [LONG_HOLDER.replace('x2lqp', 'b8wzn'), 'ops/settler-6']) {
    void cluster.keepWaiting(await request(holder));
  }
}
