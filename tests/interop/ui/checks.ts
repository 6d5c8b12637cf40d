// Measurements of a page in the browser.

import axe from 'axe-core';
import type { Page } from 'playwright-core';

/** The uncompressed bytes of the document as it is now, and of the files that it has loaded. */
export function pageBytes(page: Page): Promise<number> {
  return page.evaluate(() => {
    const loaded = performance.getEntriesByType('resource') as PerformanceResourceTiming[];
    const files = loaded.filter(({ name }) => !name.includes('/ui/events'));
    const html = new Blob([document.documentElement.outerHTML]).size;
    return files.reduce((bytes, file) => bytes + file.decodedBodySize, html);
  });
}

/** Lists every finding of axe-core, however minor, and reports if the page is wider than its window. */
export async function flaws(page: Page): Promise<string[]> {
  await page.evaluate(axe.source);
  return page.evaluate(async () => {
    const { violations } = await (window as unknown as { axe: typeof axe }).axe.run({ preload: false });
    const found = violations.map((it) => `${it.id} (${String(it.impact)}): ${it.nodes[0].html}`);
    const { scrollWidth, clientWidth } = document.documentElement;
    return scrollWidth > clientWidth ? [...found, 'too-wide'] : found;
  });
}

/** Waits until the page has changed `count` times. */
export function updates(page: Page, count: number): Promise<void> {
  return page.evaluate(
    (left) =>
      new Promise<void>((resolve, reject) => {
        setTimeout(reject, (left + 60) * 1000, new Error('the page has stopped changing'));
        new MutationObserver((_, observer) => {
          if (--left > 0) return;
          observer.disconnect();
          resolve();
        }).observe(document.getElementsByTagName('main')[0], { subtree: true, characterData: true });
      }),
    count,
  );
}
