// The page /ui in Chromium, against three real nodes. Run it with `scripts/test script::browser`.

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';

import type { Page } from 'playwright-core';

import { DESKTOP, browser, failures, incidents, signIn, signOut, step, untilLive, visit } from './browser.js';
import { flaws, pageBytes, updates } from './checks.js';
import { Cluster, setting, until } from './cluster.js';
import { foreignSteps } from './foreign.js';
import { Churn, HOSTILE_SCOPE, ODD_SCOPES, SCOPES, fill } from './load.js';
import { proxyFor } from './proxy.js';
import { signInSteps } from './sign-in.js';
import { LONG_HOLDER, STORY, STORY_SCOPE, playStory } from './story.js';

const PAGE_BYTES_MAX = 200_000;
const PHONE = { width: 360, height: 740 };
/** The last two views cover each size and each colour scheme once. Only a run with EPOCHD_LONG=1 uses all views. */
const VIEWS = [
  ['phone', PHONE, 'light'],
  ['dark', DESKTOP, 'dark'],
  ['phone-dark', PHONE, 'dark'],
  ['desktop', DESKTOP, 'light'],
] as const;

// Turn signals into an exit, because only the `exit` handler stops the nodes.
for (const signal of ['SIGINT', 'SIGTERM']) process.on(signal, () => process.exit(1));
const cluster = await Cluster.start();
/** Node 2 is a follower. */
const home = cluster.pageUrl(2);

async function filter(page: Page, prefix: string): Promise<void> {
  await page.getByLabel('Prefix').fill(prefix);
  await page.getByRole('button', { name: 'Filter' }).click();
  await page.waitForURL((url) => url.searchParams.get('prefix') === prefix);
}

async function lookUp(page: Page, scope: string): Promise<void> {
  await page.getByLabel('Scope name').fill(scope);
  await page.getByRole('button', { name: 'Look up' }).click();
  await page.waitForURL((url) => url.searchParams.get('scope') === scope);
}

/** The ids of the sections on a phone, from the top. */
async function orderOnPhone(page: Page): Promise<string> {
  await page.setViewportSize(PHONE);
  const tops = await page.locator('section').evaluateAll((all) => all.map((it) => ({ id: it.id, y: it.getBoundingClientRect().y })));
  return tops.sort((a, b) => a.y - b.y).map(({ id }) => id).join(' ');
}

/** Saves screenshots, and looks for flaws: on a phone and a desktop, in both colour schemes. */
async function inspect(page: Page, name: string): Promise<void> {
  for (const [view, viewport, colorScheme] of VIEWS.slice(process.env.EPOCHD_LONG === '1' ? 0 : -2)) {
    await page.setViewportSize(viewport);
    await page.emulateMedia({ colorScheme });
    const path = `${setting('UI_OUTPUT')}/${name}-${view}.png`;
    await page.screenshot({ path, fullPage: true, caret: 'initial' });
    assert.deepEqual(await flaws(page), [], `${name}, ${view}`);
  }
}

await fill(cluster);
const churn = new Churn(cluster);
const page = await visit(home);

await step('the sign-in form has no flaws', () => inspect(page, 'sign-in'));
await signIn(page, cluster.token);

await step(`with ${SCOPES} scopes, it is small`, async () => {
  await updates(page, 1);
  const held = await page.locator('dt:text("Held scopes") + dd').innerText();
  assert(Number(held.replaceAll(',', '')) >= SCOPES, 'too few scopes');
  assert((await pageBytes(page)) < PAGE_BYTES_MAX, 'the page is too large');
});

await step('typed text and the focus survive updates', async () => {
  await page.getByLabel('Prefix').pressSequentially('bill');
  await updates(page, 2);
  await page.keyboard.type('ing/');
  assert.equal(await page.getByLabel('Prefix').inputValue(), 'billing/');
  await page.goto(home);
});

await step('the healthy page has no flaws', () => inspect(page, 'healthy'));
await churn.stop();

await step('an update never changes what Enter opens', async () => {
  const { session_id } = await cluster.call<{ session_id: string }>('/v1/sessions', { holder: 'ops/focus', ttl: '1h' });
  let request_id = 0;
  const hold = (scope: string) => cluster.call('/v1/acquire', { scope, session_id, request_id: ++request_id });
  for (const section of ['#scopes', '#handovers']) {
    const prefix = `focus/${section}/`;
    await hold(`${prefix}m`);
    await page.goto(`${home}?prefix=${encodeURIComponent(prefix)}`);
    await page.locator(`${section} a.scope`).focus();
    // This scope takes the first row of both lists. The list without the focus shows it.
    await hold(`${prefix}a`);
    await page.getByText(`${prefix}a`).first().waitFor();
    if (section === '#scopes') await inspect(page, 'focus');
    await page.keyboard.press('Enter');
    await page.waitForURL((url) => url.searchParams.has('scope'));
    assert.equal(new URL(page.url()).searchParams.get('scope'), `${prefix}m`);
  }
  // A list moves on as soon as the focus leaves it.
  await page.goto(`${home}?prefix=focus`);
  await page.locator('#scopes a.scope').first().focus();
  await hold('focus');
  await page.locator('#scopes.is-kept').waitFor();
  await page.getByLabel('Prefix').focus();
  await page.locator('#scopes:not(.is-kept)').getByRole('link', { name: 'focus', exact: true }).waitFor();
  await page.goto(home);
});

await step('it can be paused and resumed, and says in UTC since when', async () => {
  const start = Date.now() - 1000;
  await page.reload();
  await page.getByRole('button', { name: 'Pause' }).click();
  const banner = await page.getByText('Paused. This is the state at').innerText();
  const time = Date.parse(/at (.* UTC)\.$/.exec(banner)?.[1] ?? '');
  assert(start <= time && time <= Date.now(), banner);
  await page.getByRole('button', { name: 'Resume' }).click();
  await untilLive(page);
});

await step('a hostile name stays text, and fits', async () => {
  await filter(page, 'x/<img');
  await updates(page, 1);
  await page.locator('#scopes a').getByText(HOSTILE_SCOPE.slice(0, 60)).waitFor();
  await inspect(page, 'hostile');
  await page.goto(home);
});

await step("an unknown scope's page follows its holders, and says why each lost it", async () => {
  const ofLeader = await signIn(await visit(`${cluster.pageUrl(1)}?scope=${STORY_SCOPE}`), cluster.token);
  await lookUp(page, STORY_SCOPE);
  await inspect(page, 'scope-unknown');
  // Make node 1 the leader again. Only the leader knows of a stall, and the load may have caused an election.
  await cluster.call('/v1/leader/transfer', { node: 1 });
  await playStory(cluster, () => ofLeader.locator('#verdict.stalled').waitFor());
  await ofLeader.close();
  await page.locator('#queue').getByText('2 waiting').waitFor();
  await page.locator('#holder').getByText(LONG_HOLDER).waitFor();
  await page.getByText('revoked by ops').waitFor();
  await until(async () => {
    assert.deepEqual(await page.locator('#timeline .tag').allInnerTexts(), STORY);
  });
  await inspect(page, 'scope');
  await page.getByRole('link', { name: 'Overview' }).click();
});

await step("behind a path prefix, signing in and every name's link and look-up work", async () => {
  const { url, strays } = await proxyFor(home);
  const proxied = await visit(url);
  await proxied.getByLabel('Token').fill('wrong');
  await proxied.keyboard.press('Enter');
  await proxied.getByText('the token is unknown').waitFor();
  await signIn(proxied, cluster.token);
  const shows = async (scope: string) => {
    await proxied.locator('#verdict.held').waitFor();
    await untilLive(proxied);
    assert.equal(await proxied.locator('#verdict .title').textContent(), scope);
  };
  for (const scope of ODD_SCOPES) {
    await proxied.goto(url);
    await lookUp(proxied, scope);
    await shows(scope);
    await proxied.getByRole('link', { name: 'Overview' }).click();
    await filter(proxied, scope);
    await proxied.locator('#scopes a.scope').click();
    await shows(scope);
    await proxied.context().clearCookies();
    await proxied.reload();
    await signIn(proxied, cluster.token);
    await shows(scope);
  }
  await inspect(proxied, 'scope-hostile');
  for (const scope of ODD_SCOPES) await cluster.call('/v1/revoke', { scope });
  await proxied.locator('#verdict.free').waitFor();
  const cookies = await proxied.context().cookies();
  assert.deepEqual(cookies.map(({ path }) => path), [new URL('ui', url).pathname]);
  await signOut(proxied);
  assert.deepEqual(strays, []);
  await proxied.close();
});

await step('without JavaScript, signing in, filtering and paging work', async () => {
  const plain = await signIn(await visit(home, { javaScriptEnabled: false }), cluster.token);
  await filter(plain, 'billing/invoice-09');
  await plain.getByRole('link', { name: 'Next page' }).click();
  await plain.locator('#scopes').getByText('billing/invoice-09025').click();
  await plain.locator('#timeline .tag.held').waitFor();
  await plain.close();
});

await step("a tenant is refused another's scope, and removing its token brings back the sign-in form", async () => {
  cluster.epochctl('permission', 'grant', 'team', '--prefix=billing/invoice-004', '--verbs=read');
  cluster.epochctl('permission', 'token', 'add', 'team', '--label=ui', '--out=team.token');
  const tenant = await signIn(await visit(home), readFileSync('team.token', 'utf8'));
  await inspect(tenant, 'tenant');
  await lookUp(tenant, STORY_SCOPE);
  await tenant.getByText('team has no permission to read here').waitFor();
  assert.doesNotMatch(await tenant.content(), /settle/);
  await inspect(tenant, 'tenant-refused');
  await tenant.getByRole('link', { name: 'Overview' }).click();
  await tenant.locator('#queues a').click();
  await tenant.locator('#verdict.held').waitFor();
  cluster.epochctl('permission', 'token', 'remove', 'team', 'ui');
  await tenant.getByText('the token is unknown').waitFor();
  await tenant.close();
});

await signInSteps(cluster);
await foreignSteps();

await step('a frozen node is noticed, and the page recovers', async () => {
  cluster.signal(2, 'SIGSTOP');
  await page.getByText('Not live: this node does not answer').waitFor();
  await inspect(page, 'stale').finally(() => {
    cluster.signal(2, 'SIGCONT');
  });
  await untilLive(page);
});

await step('the verdict and the order on a phone follow the loss of nodes', async () => {
  // Retry, because the verdict of a node that has just resumed can change more than once.
  await until(async () => {
    await page.locator('#verdict.healthy').waitFor();
    assert.equal(await orderOnPhone(page), 'verdict queues handovers scopes refusals nodes clock');
  });
  cluster.signal(3, 'SIGKILL');
  await page.locator('#verdict.degraded').waitFor();
  assert.match(await orderOnPhone(page), /^verdict nodes queues/);
  await inspect(page, 'degraded');
  cluster.signal(1, 'SIGKILL');
  await page.locator('#verdict.unavailable').getByText('a majority of the voters').waitFor();
  await inspect(page, 'unavailable');
  await lookUp(page, STORY_SCOPE);
  await inspect(page, 'scope-unavailable');
});

await step('nothing was blocked or thrown, and each check catches a planted bug', async () => {
  assert.deepEqual(incidents, []);
  await page.getByRole('button', { name: 'Pause' }).click();
  const plant = () => {
    const flawed = `<img src="/ui/icon.svg" onload="1"><pre>${'w'.repeat(200_000)}</pre>`;
    document.body.insertAdjacentHTML('beforeend', flawed);
  };
  await page.evaluate(plant);
  assert((await pageBytes(page)) > PAGE_BYTES_MAX);
  assert.match((await flaws(page)).join(), /image-alt.*too-wide/);
  assert.match(incidents.join(), /Content Security Policy/);
});

await browser.close();
console.log(`screenshots and the nodes' logs are in ${setting('UI_OUTPUT')}`);
process.exit(failures === 0 ? 0 : 1);
