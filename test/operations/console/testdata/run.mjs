// Repairs a run with two failed items on its page, reads its result, and reruns it.

import assert from 'node:assert/strict';
import { api, click, confirm, inspect, open, run, see } from './browser.mjs';

const trace = '0af7651916cd43dd8448eb211c80319c';
const input = (data, fault) => ({ route: 'parse', data, headers: { 'x-fault': fault, traceparent: `00-${trace}-b7ad6b7169203331-01` } });

await run(async (page) => {
  const main = page.getByRole('main');
  const card = (name) => main.locator('section.card', { has: page.getByRole('heading', { name, exact: true }) });
  const item = (name) => card('Failed items').getByRole('row', { name });

  await api('/executions?wait_ms=25000', {
    execution: 'handbook',
    input: [
      input({ url: 'https://example.com/handbook/<b>travel</b>' }, 'the model server returned HTTP 503'),
      input({ $waybill_blob: { sha256: '9f86d081'.repeat(8), size: 3 << 20 }, url: 'https://example.com/handbook/all' }, 'invalid UTF-8 at byte 1048577'),
    ],
    final: { route: 'report' },
    deadline_ms: 3_600_000,
  });
  await open(page, 'executions/handbook');
  await see(main, 'This execution has failed');
  await see(main, 'Deadline');
  await see(main, 'Resumable until');
  await see(card('Waiting joins').getByRole('row', { name: 'Final stage' }), '2 in summarize');
  await see(card('Waiting joins'), '1 failed item');
  await see(card('Input'), '<b>travel</b>');
  await see(card('Input'), /Blob 9f86d081.*3 MiB/);
  await see(card('Stages'), 'in handlers');
  assert.equal(await main.locator('a.trace').getAttribute('href'), `https://traces.example/trace/${trace}`);
  assert.equal(await page.locator('.stage strong').last().textContent(), 'report');
  await inspect(page, 'run-failed');

  await click(item('HTTP 503'), 'Redrive');
  await confirm(page, 'Redrive 1 message');
  await see(main, 'Completed');
  await open(page, 'executions/handbook');
  await item('HTTP 503').waitFor({ state: 'detached' });

  await item('invalid UTF-8').getByRole('link').click();
  await see(card('Details').locator('dl > div', { hasText: 'Parent' }), 'parse');
  await see(main, 'Blob reference');
  await click(main, 'Discard');
  await see(page.getByRole('dialog'), 'Discarding does not skip an item');
  await inspect(page, 'run-discard-dialog');
  await confirm(page, 'Back');
  await click(main, 'handbook', 'link');

  await click(item('invalid UTF-8'), 'Skip');
  await confirm(page, 'Skip item');
  await see(card('Partial result'), /"results": 2,\s+"index_id": 9007199254740993/);
  await inspect(page, 'run-succeeded');

  await item('invalid UTF-8').getByRole('link').click();
  await see(main, 'This item was skipped');
  assert.ok(await main.getByRole('button', { name: 'Redrive' }).isDisabled());
  await inspect(page, 'run-skipped-letter');

  await open(page, 'dead-letters?execution=handbook');
  assert.ok(await main.getByRole('button', { name: 'Redrive all matching' }).isDisabled());
  await click(card('Causes'), 'Redrive');
  await see(page.getByRole('dialog'), '1 skipped item cannot be redriven');
  assert.ok(await page.getByRole('button', { name: 'Redrive 0 messages' }).isDisabled());
  await confirm(page, 'Back');

  await open(page, 'executions');
  await see(main.getByRole('row', { name: 'handbook' }), '1 skipped');
  assert.equal(await main.locator('.badge.good').count(), 0);
  await click(main, 'handbook', 'link');
  await click(main, 'Rerun');
  await confirm(page, 'Start execution');
  await see(main, 'Rerun of handbook');
  assert.match(page.url(), /\/handbook-rerun-\w+/); // workers may be restricted to the prefix
  await see(card('Waiting joins'), '2 in parse');
});
