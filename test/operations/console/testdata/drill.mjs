// Recovers from the incident of startIncident using only the console.

import assert from 'node:assert/strict';
import { readFile } from 'node:fs/promises';
import { api, click, confirm, open, run, see } from './browser.mjs';

await run(async (page) => {
  const main = page.getByRole('main');
  const dialog = page.getByRole('dialog');
  const deadLetters = async (summary) => {
    await page.getByRole('navigation').getByRole('link', { name: 'Dead letters' }).click();
    await see(main, summary);
  };
  const chooseCause = async (text) => {
    await main.getByRole('link', { name: text }).click();
    await see(main, 'Messages with this cause');
  };
  const state = (name) => main.locator('.badge').getByText(name).waitFor();

  // Find the causes, and then one order.
  await open(page, '');
  await deadLetters('904 dead letters from 5 causes');
  assert.deepEqual(await main.locator('.share').allInnerTexts(), ['480', '210', '130', '60', '24']);
  await main.getByLabel('Search payloads').fill('ORD-10842');
  await page.keyboard.press('Enter');
  await see(main, '1 dead letter from 1 cause');
  await page.reload(); // the URL holds the search
  await see(main, '1 dead letter from 1 cause');
  await main.getByRole('link', { name: /^…/ }).click();
  await see(main, '"ledger_id": 9007199254740993');

  // Correct its payload, redrive it and read its timeline.
  await click(main, 'Edit');
  const editor = dialog.getByRole('textbox', { name: 'Payload' });
  await editor.fill((await editor.inputValue()).replace('EURO', 'EUR'));
  await see(dialog.locator('del'), '"currency": "EURO"');
  await see(dialog.locator('ins'), '"currency": "EUR"');
  await confirm(page, 'Save payload');
  await see(main, 'Changes from the original');
  await click(main, 'Redrive');
  await confirm(page, 'Redrive 1 message');
  await state('Completed');
  const link = main.getByRole('link', { name: /^…/ });
  const history = `/messages/${await link.getAttribute('title')}`;
  while (!(await api(history)).queues.some((q) => q.queue.endsWith('invoicing') && q.final_state)); // the timeline does not poll
  await link.click();
  const timeline = main.locator('section', { hasText: 'observer:invoicing' });
  await see(timeline, 'Acknowledged');
  assert.match((await timeline.locator('li > strong').allInnerTexts()).join(), /^Published.*rejected.*Edited.*Redriven.*Acknowledged$/);
  assert.match(await timeline.getByTitle('Open trace').first().getAttribute('href'), /^https:\/\/traces\.example\/trace\/[0-9a-f]{32}$/);

  // Redrive the largest cause slowly, pause, and finish faster.
  await deadLetters('903 dead letters from 5 causes');
  await chooseCause('HTTP 503');
  await click(main, 'Redrive all matching');
  await see(dialog, '480 dead letters match');
  await dialog.getByLabel('Rate').fill('1');
  await confirm(page, 'Redrive 480 messages');
  await main.locator('.tile', { hasText: 'Redriven' }).locator('strong', { hasText: /^[1-9]/ }).waitFor();
  await click(main, 'Pause');
  await state('Paused');
  await click(main, 'Resume');
  await dialog.getByLabel('Rate').fill('2000');
  await confirm(page, 'Resume task');
  await state('Completed');
  assert.equal(await main.getByRole('progressbar').getAttribute('aria-valuenow'), '100');

  // Export a cause, and discard some of it.
  await deadLetters('423 dead letters from 4 causes');
  await chooseCause('unexpected EOF');
  const [download] = await Promise.all([page.waitForEvent('download'), click(main, 'Export all matching')]);
  assert.equal((await readFile(await download.path(), 'utf8')).trim().split('\n').length, 24);
  await main.getByRole('checkbox').nth(0).check();
  await main.getByRole('checkbox').nth(1).check();
  await main.getByRole('checkbox').nth(2).check();
  await click(main, 'Discard 3 selected');
  await dialog.getByLabel('Limit').fill('2');
  await confirm(page, 'Discard 2 messages');
  await state('Completed');
  await deadLetters('421 dead letters from 4 causes');

  // Discard a whole cause.
  await chooseCause('i/o timeout');
  await click(main, 'Discard all matching');
  await confirm(page, 'Discard 130 messages');
  await state('Completed');
  await deadLetters('291 dead letters from 3 causes');

  // Cancel a task.
  await chooseCause('HTTP 429');
  await click(main, 'Redrive all matching');
  await dialog.getByLabel('Rate').fill('0.1');
  await confirm(page, 'Redrive 210 messages');
  await click(main, 'Cancel');
  await confirm(page, 'Cancel task');
  await state('Cancelled');

  // Control a queue, delayed messages and an execution.
  await click(page, 'Queues', 'link');
  await click(main, 'catalog-import-0412/index', 'link');
  await click(main, 'Pause');
  await see(main, 'This queue is paused');
  await click(main, 'Resume');
  await main.getByText('This queue is paused').waitFor({ state: 'detached' });
  await main.getByRole('button', { name: 'Cancel' }).first().click();
  await confirm(page, 'Cancel message');
  await click(main, 'Purge');
  await confirm(page, 'Purge 39 messages');
  await see(page, 'Purged 39 messages');
  await see(main, 'No ready messages');

  await click(page, 'Delayed', 'link');
  await see(main, '12 messages');
  await main.getByRole('button', { name: 'Cancel' }).first().click();
  await confirm(page, 'Cancel message');
  await see(main, '11 messages');
  await main.getByRole('button', { name: 'Release', exact: true }).first().click();
  await see(main, '10 messages');
  await click(main, 'Release all');
  await confirm(page, 'Release 10 messages');
  await see(main, 'No delayed messages');

  await click(page, 'Executions', 'link');
  await click(main, 'catalog-import-0412', 'link');
  await api('/queues/catalog-import-0412/index/messages', {}); // has no worker, so the execution cannot end
  await click(main, 'Pause');
  await state('Paused');
  await click(main, 'Resume');
  await click(main, 'Close');
  await confirm(page, 'Close execution');
  await state('Running');
  await click(main, 'Cancel');
  await confirm(page, 'Cancel execution');
  await state('Cancelled');
  await click(main, 'Executions', 'link');
  await click(main, 'Cancelled', 'link');
  await main.getByRole('row', { name: 'checkout' }).waitFor({ state: 'detached' });
  await see(main, 'catalog-import-0412');

  await click(page, 'Audit log', 'link');
  for (const action of ['dlq.edit', 'queue.purge', 'execution.cancel']) await see(main, action);
});
