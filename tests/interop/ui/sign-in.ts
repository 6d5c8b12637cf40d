// Signing in and out: in several windows, over TLS, and behind proxies.

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';

import { renamed, signIn, signOut, step, submitToken, untilLive, visit } from './browser.js';
import { Cluster, until } from './cluster.js';
import { proxyFor } from './proxy.js';

export async function signInSteps(cluster: Cluster): Promise<void> {
  const url = cluster.pageUrl(2);
  cluster.epochctl('permission', 'grant', 'audit', '--prefix=x/', '--verbs=read');
  cluster.epochctl('permission', 'token', 'add', 'audit', '--label=ui', '--out=audit.token');
  const auditToken = readFileSync('audit.token', 'utf8');

  await step('signing out stops every window, ends the cookie, and drops those of other nodes', async () => {
    const page = await signIn(await visit(cluster.pageUrl(3)), cluster.token);
    await page.goto(url);
    await signIn(page, cluster.token);
    const profile = page.context();
    const [live, paused] = [await profile.newPage(), await profile.newPage()];
    await paused.goto(url);
    await paused.getByRole('button', { name: 'Pause' }).click();
    await live.goto(url);
    await untilLive(live);
    const cookie = (await profile.cookies()).map(({ name, value }) => `${name}=${value}`).join('; ');
    const status = async () => (await fetch(url, { headers: { cookie } })).status;
    assert.equal(await status(), 200);
    // The live window hears of the sign-out twice. Hold its reload back until the paused window has heard of it.
    const pausedIsOut = paused.getByLabel('Token').waitFor();
    let reloads = 0;
    await live.route(url, async (route) => {
      reloads++;
      await Promise.allSettled([pausedIsOut]);
      await route.continue();
    });
    await Promise.all([signOut(page), pausedIsOut, live.getByLabel('Token').waitFor()]);
    assert.equal(reloads, 1);
    assert.equal(await status(), 401);
    assert.deepEqual(await profile.cookies(), []);
    await profile.close();
  });

  await step("a window never shows one viewer's scopes under another's name", async () => {
    const page = await signIn(await visit(url), auditToken);
    await page.getByRole('button', { name: 'Pause' }).click();
    // The operator signs in while the first window has no stream that could end.
    const second = await page.context().newPage();
    await second.goto(`${url}?scope=billing`);
    await signIn(second, cluster.token);
    await page.getByRole('button', { name: 'Resume' }).click();
    await page.locator('#scopes').getByText('billing/invoice-00001').waitFor();
    assert.equal(await page.locator('.controls .name').innerText(), 'ops');
    await page.context().close();
  });

  await step('a wrong JWT in the form gets a message', async () => {
    const page = await visit(url);
    const part = (json: object) => Buffer.from(JSON.stringify(json)).toString('base64url');
    await submitToken(page, `${part({ alg: 'RS256' })}.${part({ iss: 'https://issuer.example', exp: 4e9 })}.AAAA`);
    await page.getByRole('alert').getByText('issuer').waitFor();
    await page.context().close();
  });

  await step('signing in works behind a proxy, unless it rewrites Host for a browser that sends only Origin', async () => {
    const passing = (await proxyFor(url)).url;
    const rewriting = (await proxyFor(url, { host: 'upstream' })).url;
    const page = await visit(url);
    for (const address of [renamed(passing, 'tools.example'), rewriting]) {
      await page.goto(address);
      await untilLive(await signIn(page, cluster.token));
      await signOut(page);
    }
    await page.goto(renamed(rewriting, 'tools.example'));
    await submitToken(page, cluster.token);
    await page.getByText('make it pass Host on').waitFor();
    await page.context().close();
  });

  await step('signing in and out works over TLS, with a cookie that needs TLS', async () => {
    const secure = await Cluster.startWithTls();
    const page = await visit('about:blank', { ignoreHTTPSErrors: true });
    await until(async () => {
      const reply = await page.goto(renamed(secure.pageUrl(1), 'epochd.example'));
      assert.equal(reply?.status(), 401);
    });
    await untilLive(await signIn(page, secure.token));
    const cookies = await page.context().cookies();
    assert.deepEqual(cookies.map(({ secure, httpOnly }) => [secure, httpOnly]), [[true, true]]);
    await signOut(page);
    await page.context().close();
    secure.signal(1, 'SIGKILL');
  });
}
