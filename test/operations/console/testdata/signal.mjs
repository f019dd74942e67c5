// Approves a waiting run on its page.

import { api, click, confirm, inspect, open, run, see } from './browser.mjs';

await run(async (page) => {
  const main = page.getByRole('main');
  const dialog = page.getByRole('dialog');
  const card = (name) => main.locator('section.card', { has: page.getByRole('heading', { name, exact: true }) });

  await api('/executions', { execution: 'import', input: [{ route: 'review' }], final: { route: 'publish' } });
  await open(page, 'executions/import');
  await see(main, 'This execution waits for a signal');
  await see(main, /of memory, .* of storage/);
  await see(card('Waiting joins'), 'A signal');
  await see(card('Stages'), 'Failure budget: 0 of 10');
  await inspect(page, 'run-signal');

  const awaited = card('Awaited signals').getByRole('row', { name: 'approval' });
  await click(awaited, 'Send');
  await dialog.getByRole('textbox', { name: /^Name/ }).fill('aproval');
  await confirm(page, 'Send signal');
  await see(card('Signals not taken'), 'aproval');
  await inspect(page, 'run-signal-untaken');

  await click(awaited, 'Send');
  await dialog.getByRole('textbox', { name: 'Value' }).fill('yes');
  await click(dialog, 'Send signal');
  await see(dialog, 'not valid JSON');
  await inspect(page, 'run-signal-dialog');
  await dialog.getByRole('textbox', { name: 'Value' }).fill('{"reviewer": 9007199254740993}');
  await confirm(page, 'Send signal');
  await see(card('Result'), '9007199254740993');
});
