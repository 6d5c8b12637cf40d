// Points this process and its child processes at a test cluster.

import process from 'node:process';
import { testHooks } from '../test-hooks.js';

/** The variables that name a cluster, its credentials, a grant, a guard's database or a ledger. */
const OF_A_CLUSTER =
  /^(EPOCHCTL_(?!BIN$).*|EPOCH(_(PIN|LEDGER|SCOPE|SESSION|TASK.*|ATTEMPT|(CERT|LEASE|PROGRESS)_FILE))?)$/;

interface Target {
  readonly endpoints: readonly string[] | undefined;
  readonly pin: string | undefined;
  readonly env: Readonly<Record<string, string | undefined>>;
}

/** The developer's own settings, followed by those of each redirecting cluster. The last entry is in force. */
let layers: Target[] = [];

export function addRedirect(target: Target): void {
  const { redirect: endpoints, redirectPin: pin } = testHooks;
  if (layers.length < 2) layers = [{ endpoints, pin, env: Object.fromEntries(variables()) }];
  layers.push(target);
  applyRedirect();
}

/** Removes a cluster's layer. That need not be the last layer, because clusters may stop in any order. */
export function removeRedirect(target: Target): void {
  layers = layers.filter((it) => it !== target);
  applyRedirect();
}

export function applyRedirect(): void {
  for (const [name] of variables()) Reflect.deleteProperty(process.env, name);
  Object.assign(process.env, layers.at(-1)?.env);
  testHooks.redirect = layers.at(-1)?.endpoints;
  testHooks.redirectPin = layers.at(-1)?.pin;
}

function variables(): [string, string | undefined][] {
  return Object.entries(process.env).filter(([name]) => OF_A_CLUSTER.test(name));
}
