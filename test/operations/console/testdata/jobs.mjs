// Uses the tabs of a queue with jobs in every state, the load of its worker, and the latency charts.

import assert from 'node:assert/strict';
import { click, confirm, inspect, loaded, open, run, see } from './browser.mjs';

await run(async (page) => {
  const messages = page.locator('.messages');
  const rows = (n) => messages.locator(`tbody:has(> tr:nth-child(${n}):last-child)`).waitFor();
  const filter = async (name) => {
    await messages.getByLabel('Function').fill(name);
    await page.keyboard.press('Enter');
  };

  await open(page, 'workers');
  await see(page, '3 of 3 running');
  await see(page.locator('.load'), '3 of 9');
  await inspect(page, 'jobs-workers');

  // Each sample adds 10 deliveries that waited for 50 to 100 ms. The real counts are checked first.
  let sample = 0, handled;
  await page.route('**/queues/latency?*', async (route) => {
    const real = await (await route.fetch()).json();
    handled = real.handler.reduce((a, b) => a + b);
    const at = (ms, n) => real.wait.map((_, i) => (real.bounds_ms[i] === ms ? n : 0));
    sample++;
    await route.fulfill({ json: { ...real, wait: at(100, 10 * sample), handler: at(2500, sample) } });
  });
  await open(page, 'queues/%2Fjobs%2Fbilling');
  await see(page.locator('.chart', { hasText: 'Wait time' }).locator('li', { hasText: 'Median' }), /75.ms/);
  await see(page.locator('.chart', { hasText: 'Handler duration' }).locator('li', { hasText: 'Median' }), /1.75.s/);
  assert.equal(handled, 2);
  await see(page.getByRole('row', { name: 'backoff_type' }), 'default');

  await rows(10);
  await inspect(page, 'jobs-ready');
  await click(messages, 'Next page');
  await rows(3);
  await filter('audit');
  await rows(1);
  await see(messages.locator('tbody'), 'audit');
  await click(messages, 'Running');
  await see(messages, 'No running messages of audit');

  await filter('export');
  await rows(3);
  await see(messages.locator('tbody'), 'billing-1');
  await inspect(page, 'jobs-running');
  await messages.locator('tbody a').first().click();
  await see(page, 'progress {"rows":120}');
  await page.goBack();
  await rows(3);
  await messages.getByRole('button', { name: 'Cancel' }).first().click();
  await confirm(page, 'Cancel message');
  await rows(2);
  await page.unrouteAll({ behavior: 'wait' });
  await page.reload();
  await loaded(page);
  await rows(2);

  await filter('');
  await click(messages, 'Delayed');
  await see(messages.locator('tbody'), 'notify');
  await inspect(page, 'jobs-delayed');
  await click(messages, 'Dead');
  await see(messages.locator('tbody'), 'panic: no card');
  await messages.locator('tbody a').click();
  await see(page.getByRole('group', { name: 'Stack' }), 'console_test.go');
  await inspect(page, 'jobs-dead-letter');
  await click(page, 'All with this cause', 'link');
  await see(page, '[charge] panic: no card');

  await page.getByLabel('Find a message, execution or queue').fill(process.env.HANDLE);
  await page.keyboard.press('Enter');
  await see(page.getByRole('group', { name: 'Result', exact: true }), '"sent"');
  await inspect(page, 'jobs-result');
});
