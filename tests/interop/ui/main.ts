// The page /ui in Chromium, against three real nodes. Run it with scripts/test-ui.

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';

import { type BrowserContextOptions, type Page, chromium } from 'playwright-core';

import { flaws, pageBytes, tasksDuring, updates } from './checks.js';
import { Cluster, setting } from './cluster.js';
import { Churn, EVENTS_PER_SECOND, HOSTILE_SCOPE, SCOPES, fill } from './load.js';

const TASK_MS_MAX = 50;
const PAGE_BYTES_MAX = 200_000;
const MEASURED_UPDATES = 30;
const DESKTOP = { width: 1280, height: 800 };
const PHONE = { width: 360, height: 740 };

// The handler for `exit` stops the nodes, and a signal would bypass it.
for (const signal of ['SIGINT', 'SIGTERM']) process.on(signal, () => process.exit(1));
const cluster = await Cluster.start();
const browser = await chromium.launch({ executablePath: setting('CHROMIUM') });
let failures = 0;
/** Scripts' errors, dialogs and violations of the content security policy. */
const incidents: string[] = [];

async function step(name: string, work: () => Promise<void>): Promise<void> {
  try {
    await work();
    console.log(`ok      ${name}`);
  } catch (error) {
    failures++;
    console.log(`FAILED  ${name}: ${String(error)}`);
  }
}

/** Opens node 2's page, which is a follower's, in a new browser profile. */
async function visit(options: BrowserContextOptions = {}): Promise<Page> {
  const page = await browser.newPage({ viewport: DESKTOP, ...options });
  page.on('pageerror', (error) => incidents.push(error.message));
  page.on('dialog', (dialog) => incidents.push(`dialog ${dialog.message()}`));
  page.on('console', (line) => line.text().includes('Content Security Policy') && incidents.push(line.text()));
  await page.goto(cluster.pageUrl(2));
  return page;
}

async function signIn(page: Page, token = cluster.token): Promise<Page> {
  await page.getByLabel('Token').fill(token);
  await page.getByRole('button', { name: 'Sign in' }).click();
  await page.locator('#verdict').waitFor();
  return page;
}

async function filter(page: Page, prefix: string): Promise<void> {
  await page.getByLabel('Prefix').fill(prefix);
  await page.getByRole('button', { name: 'Filter' }).click();
  await page.waitForURL((url) => url.searchParams.get('prefix') === prefix);
}

/** Saves screenshots, and looks for flaws: on a desktop in both colour schemes, and on a phone. */
async function inspect(page: Page, name: string): Promise<void> {
  for (const [view, viewport, colorScheme] of [
    ['phone', PHONE, 'light'],
    ['dark', DESKTOP, 'dark'],
    ['desktop', DESKTOP, 'light'],
  ] as const) {
    await page.setViewportSize(viewport);
    await page.emulateMedia({ colorScheme });
    const path = `${setting('UI_OUTPUT')}/${name}-${view}.png`;
    await page.screenshot({ path, fullPage: true, caret: 'initial' });
    assert.deepEqual(await flaws(page), [], `${name}, ${view}`);
  }
}

await fill(cluster);
const churn = new Churn(cluster);
const page = await visit();

await step('the sign-in form has no flaws', () => inspect(page, 'sign-in'));
await signIn(page);

await step(`with ${SCOPES} scopes and ${EVENTS_PER_SECOND} events a second, it is smooth and small`, async () => {
  const held = await page.locator('dt:text("Held scopes") + dd').innerText();
  const [start, before] = [performance.now(), churn.events];
  // While a browser navigates, its other processes take the cores, whatever the page. An empty one
  // shows how much. So a load is judged by CPU time, and the updates by elapsed time.
  const empty = await visit();
  await empty.route('**/ui', (route) => route.fulfill({ contentType: 'text/html', body: '' }));
  const emptyLoad = await tasksDuring(browser, empty, () => empty.reload());
  await empty.close();
  const load = await tasksDuring(browser, page, () => page.reload().then(() => updates(page, 1)));
  const live = await tasksDuring(browser, page, () => updates(page, MEASURED_UPDATES));
  const rate = ((churn.events - before) * 1000) / (performance.now() - start);
  const bytes = await pageBytes(page);
  console.log(`        Chromium ${browser.version()}`);
  console.log(`        ${held} scopes, ${rate.toFixed(0)} events a second, page of ${bytes} bytes`);
  for (const [name, tasks] of [['an empty page', emptyLoad], ['a load', load], [`${MEASURED_UPDATES} updates`, live]] as const) {
    console.log(`        ${name}: longest of ${tasks.count} tasks ${tasks.longestMs} ms, most CPU time ${tasks.longestCpuMs} ms`);
  }
  assert(Number(held.replaceAll(',', '')) >= SCOPES, 'too few scopes');
  assert(rate >= EVENTS_PER_SECOND, 'the load fell behind: is the machine busy?');
  assert(bytes < PAGE_BYTES_MAX, 'the page is too large');
  assert(load.longestCpuMs <= TASK_MS_MAX, 'a task of the load took too long');
  assert(live.longestMs <= TASK_MS_MAX, 'a task took too long; if its CPU time is low, the machine is busy');
});

await step('typed text and the focus survive updates', async () => {
  await page.getByLabel('Prefix').pressSequentially('bill');
  await updates(page, 2);
  await page.keyboard.type('ing/');
  assert.equal(await page.getByLabel('Prefix').inputValue(), 'billing/');
  await page.goto(cluster.pageUrl(2));
});

await step('the healthy page has no flaws', () => inspect(page, 'healthy'));
await churn.stop();

await step('it can be paused and resumed', async () => {
  await page.getByRole('button', { name: 'Pause' }).click();
  await page.getByText('Paused. This is the state at').waitFor();
  await page.getByRole('button', { name: 'Resume' }).click();
  await page.getByText('Live', { exact: true }).waitFor();
});

await step('a hostile name stays text, and fits', async () => {
  await filter(page, 'x/<img');
  await updates(page, 1);
  await page.locator('#scopes').getByText(HOSTILE_SCOPE.slice(0, 60)).waitFor();
  await inspect(page, 'hostile');
  await page.goto(cluster.pageUrl(2));
});

await step('without JavaScript, signing in, filtering and paging work', async () => {
  const plain = await signIn(await visit({ javaScriptEnabled: false }));
  await filter(plain, 'billing/invoice-09');
  await plain.getByRole('link', { name: 'Next page' }).click();
  await plain.locator('#scopes').getByText('billing/invoice-09025').waitFor();
  await plain.close();
});

await step("removing a tenant's token brings back the sign-in form", async () => {
  cluster.epochctl('permission', 'grant', 'team', '--prefix=billing/invoice-004', '--verbs=read');
  cluster.epochctl('permission', 'token', 'add', 'team', '--label=ui', '--out=team.token');
  const tenant = await signIn(await visit(), readFileSync('team.token', 'utf8'));
  await inspect(tenant, 'tenant');
  cluster.epochctl('permission', 'token', 'remove', 'team', 'ui');
  await tenant.getByText('the token is unknown').waitFor();
  await tenant.close();
});

await step('a frozen node is noticed, and the page recovers', async () => {
  cluster.signal(2, 'SIGSTOP');
  await page.getByText('Not live: this node does not answer').waitFor();
  await inspect(page, 'stale').finally(() => {
    cluster.signal(2, 'SIGCONT');
  });
  await page.getByText('Live', { exact: true }).waitFor();
});

await step('the verdict follows the loss of nodes', async () => {
  cluster.signal(3, 'SIGKILL');
  await page.locator('#verdict.degraded').waitFor();
  await inspect(page, 'degraded');
  cluster.signal(1, 'SIGKILL');
  await page.locator('#verdict.unavailable').getByText('a majority of the voters').waitFor();
  await inspect(page, 'unavailable');
});

await step('nothing was blocked or thrown, and each check catches a planted bug', async () => {
  assert.deepEqual(incidents, []);
  await page.getByRole('button', { name: 'Pause' }).click();
  const plant = () => {
    const flawed = `<img src="/ui/icon.svg" onload="1"><pre>${'w'.repeat(200_000)}</pre>`;
    document.body.insertAdjacentHTML('beforeend', flawed);
  };
  const block = () =>
    new Promise<void>((resolve) =>
      setTimeout(() => {
        for (const end = performance.now() + 60; performance.now() < end; );
        setTimeout(resolve);
      }),
    );
  assert((await tasksDuring(browser, page, () => page.evaluate(block))).longestMs > TASK_MS_MAX);
  await page.evaluate(plant);
  assert((await pageBytes(page)) > PAGE_BYTES_MAX);
  assert.match((await flaws(page)).join(), /image-alt.*too-wide/);
  assert.match(incidents.join(), /Content Security Policy/);
});

await browser.close();
console.log(`screenshots and the nodes' logs are in ${setting('UI_OUTPUT')}`);
process.exit(failures === 0 ? 0 : 1);
