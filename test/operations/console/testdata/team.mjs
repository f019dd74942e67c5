// Filters the executions as an admin, and uses the console as an operator that is restricted to one application.

import assert from 'node:assert/strict';
import { click, confirm, inspect, loaded, open, run, see } from './browser.mjs';

const { ADMIN_TOKEN, TEAM_TOKEN } = process.env;

await run(async (page) => {
  const logIn = async (token) => {
    await open(page, '');
    await page.getByLabel('Token').fill(token);
    await click(page, 'Log in');
    await page.getByRole('navigation', { name: 'Pages' }).waitFor();
  };
  const expectRuns = (...ids) => page.waitForFunction(
    (want) => [...document.querySelectorAll('main tbody tr')].map((row) => row.querySelector('a').textContent).sort().join() === want, ids.join());
  const filter = async (name, value) => {
    await page.getByLabel(name, { exact: true }).fill(value);
    await click(page, 'Apply');
  };

  await logIn(ADMIN_TOKEN);
  await open(page, 'executions');
  await expectRuns('billing-daily', 'shop-daily', 'shop-weekly');
  await filter('Application', 'shop');
  await expectRuns('shop-daily', 'shop-weekly');
  await filter('ID prefix', 'shop-w');
  await expectRuns('shop-weekly');
  await click(page, 'Log out');
  await see(page, 'Log in to Waybill');

  await logIn(TEAM_TOKEN);
  await expectRuns('shop-daily', 'shop-weekly');
  await inspect(page, 'team-executions');
  assert.deepEqual(await page.getByRole('navigation', { name: 'Pages' }).getByRole('link').allInnerTexts(), ['Queues', 'Executions', 'Schedules', 'Dead letters', 'Tasks']);
  for (const route of ['executions/shop-daily', 'queues', `queues/${encodeURIComponent('/queue/shop-daily/shop.parse')}`, 'tasks', 'schedules', 'workers', 'dead-letters']) {
    await open(page, route); // a refused request would be a console error
    assert.doesNotMatch(await page.locator('body').innerText(), /billing/, route);
  }
  await see(page, 'failure in shop.parse');
  await page.locator('main tbody a.mono').first().click();
  await page.getByRole('button', { name: 'Edit' }).first().waitFor();
  await loaded(page);
  await click(page, 'Discard');
  await confirm(page, 'Discard 1 message');
  await see(page, 'Completed');
});
