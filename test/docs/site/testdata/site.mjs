// Reads the site as a user would. run fails on a console error, a missing file or a request to another host.

import assert from 'node:assert/strict';
import { origin, run } from '../../../operations/console/testdata/browser.mjs';

/** Checks that the page fits a phone. If WAYBILL_SCREENSHOTS names a directory, it also saves screenshots there. */
async function inspect(page, name, target) {
  for (const [variant, width, height] of [['phone', 390, 844], ['desktop', 1440, 900]]) {
    await page.setViewportSize({ width, height });
    await page.waitForFunction(() => document.getAnimations().every((a) => a.playState !== 'running')); // the theme animates a resize
    await target?.evaluate((element) => element.scrollIntoView({ block: 'center' }));
    const directory = process.env.WAYBILL_SCREENSHOTS;
    if (directory) await page.screenshot({ path: `${directory}/site-${name}-${variant}.png`, animations: 'disabled' });
    assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), width, `${name} is wider than a ${variant}`);
  }
}

await run(async (page) => {
  // The theme draws a diagram in a closed shadow root.
  await page.addInitScript(() => {
    const { attachShadow } = Element.prototype;
    Element.prototype.attachShadow = function () { return attachShadow.call(this, { mode: 'open' }); };
  });
  const article = page.locator('article.md-content__inner');

  await page.goto(origin);
  await inspect(page, 'home');
  await article.getByRole('link', { name: 'Python', exact: true }).first().click();
  await page.locator('.mermaid svg').getByText('each file').waitFor();
  await inspect(page, 'diagram');
  await article.getByRole('link', { name: 'wordcount.py' }).click();
  await article.getByRole('heading', { name: 'examples/tutorial/python/wordcount.py' }).waitFor();
  await inspect(page, 'source');

  for (const name of ['architecture', 'message-lifecycle']) {
    await page.goto(`${origin}/concepts/${name}/`);
    await page.locator('.mermaid svg .node').first().waitFor();
    await inspect(page, name);
  }

  await page.goto(`${origin}/tutorial/coming-from/`);
  const python = article.locator('.tabbed-block', { hasText: '@app.job' });
  assert.ok(await python.isHidden(), 'got the Python tab, want the Go tab');
  await article.locator('.tabbed-labels').getByText('Python').click();
  await python.waitFor();
  await inspect(page, 'tabs');

  for (const [name, query, path] of [
    ['guide', 'redrive', 'how-to/dead-letters/'],
    ['go', 'WorkAll', 'api/go/client/'],
    ['python', 'enqueue_async', 'api/python/waybill/'],
    ['typescript', 'createApp', 'api/typescript/client/'],
  ]) {
    await page.goto(origin);
    await page.getByRole('textbox', { name: 'Search' }).pressSequentially(query);
    const result = page.locator(`.md-search-result a[href*="${path}"][href*="#"]:visible`).first();
    await result.waitFor();
    await inspect(page, `search-${name}`);
    await result.click();
    await inspect(page, name, page.locator(':target'));
  }
});
