// Logs in to a secured mesh as a viewer and as an operator.

import assert from 'node:assert/strict';
import { click, expectedErrors, inspect, open, origin, run, see } from './browser.mjs';

const { VIEWER_TOKEN, OPERATOR_TOKEN } = process.env;

await run(async (page) => {
  const context = page.context();
  const logIn = async (token) => {
    await page.getByLabel('Token').fill(token);
    await click(page, 'Log in');
  };
  expectedErrors.push(/status of 401/);

  await open(page, `queues/${encodeURIComponent('/queue/checkout/charge')}`);
  await logIn('wbt_wrong');
  await see(page, 'not known to this mesh');
  await inspect(page, 'login');

  await logIn(VIEWER_TOKEN);
  assert.ok(await page.getByRole('button', { name: 'Pause' }).isDisabled()); // on the page that the link named
  assert.equal(await page.getByRole('link', { name: 'Audit log' }).count(), 0);
  const cookies = await context.cookies();
  assert.deepEqual(cookies.map((c) => [c.httpOnly, c.secure, c.sameSite]), [[true, true, 'Strict']]);
  const readable = await page.evaluate(() => JSON.stringify([document.cookie, localStorage, sessionStorage]));
  assert.ok(!`${readable}${cookies[0].value}`.includes(VIEWER_TOKEN), 'the browser stores the token');
  assert.equal(await page.evaluate(async () => (await fetch('api/v1/queues')).status), 401, 'the cookie works without the key');

  await click(page, 'Log out');
  await see(page, 'Log in to Waybill');
  assert.deepEqual(await context.cookies(), []);

  await logIn(OPERATOR_TOKEN);
  await click(page, 'Pause');
  await see(page, 'This queue is paused');

  const tab = await context.newPage();
  await tab.goto(`${origin}/#/audit`);
  await see(tab.getByRole('row', { name: 'queue.pause' }), 'otto');

  await context.clearCookies(); // as when the session expires
  await see(tab, 'Log in to Waybill');
});
