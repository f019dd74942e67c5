// Repairs a run with two failed items on its page, reads its result, and reruns it.

import assert from 'node:assert/strict';
import { api, click, confirm, inspect, open, run, see } from './browser.mjs';

const trace = '0af7651916cd43dd8448eb211c80319c';
const input = (data, fault) => ({ route: 'parse', data, headers: { 'x-fault': fault, traceparent: `00-${trace}-b7ad6b7169203331-01` } });

/** Checks the arrows of the stage graph. `a>b` means that a emits to b, and `j<m` that the join j has a member m. */
async function checkStageOrder(page) {
  for (const [shape, want] of Object.entries({
    'a>m a>j j<m m>n': 'a>m j>final m>n n>j', // a member's follow-up
    'a>m a>n a>j j<m j<n a>b': 'a>b a>m a>n b>final j>final m>j n>j',
    'a>m a>outer outer<m m>n m>inner inner<n': 'a>m inner>outer m>n n>inner outer>final',
    'a>m a>inner a>outer outer<inner inner<m': 'a>m inner>outer m>inner outer>final',
    'a>a a>leaf a>j j<a j<leaf': 'a>a a>leaf j>final leaf>j', // recursion
    'a>m a>j j<m b>j': 'a>m b>j j>final m>j',
    'a>a final>b': 'a>a a>final final>b',
  })) {
    const pairs = shape.split(' ').map((pair) => pair.split(/([<>])/));
    const paired = (route, sign) => pairs.filter((p) => p[0] === route && p[1] === sign).map((p) => p[2]);
    const routes = [...new Set([...pairs.flatMap((p) => [p[0], p[2]]), 'final'])]
      .map((route) => ({ route, next: paired(route, '>'), members: paired(route, '<').length > 0 ? paired(route, '<') : undefined }));
    const got = await page.evaluate(async (status) => {
      const { stageOrder } = await import('/console/lib/stages.js');
      return [...stageOrder(status)].flatMap(([from, all]) => [...all].map((to) => `${from}>${to}`)).sort().join(' ');
    }, { routes, final_route: 'final' });
    assert.equal(got, want, shape);
  }
}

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
  const columns = await page.locator('foreignObject').evaluateAll((all) => Map.groupBy(all, (node) => node.getAttribute('x')).values().map((nodes) => nodes.map((node) => node.dataset.key).join()).toArray());
  assert.deepEqual(columns, ['parse', 'embed', 'summarize', 'report']);
  await checkStageOrder(page);
  await inspect(page, 'run-failed');

  await click(item('HTTP 503'), 'Redrive');
  await confirm(page, 'Redrive 1 message');
  await see(main, 'Completed');
  await open(page, 'executions/handbook');
  await item('HTTP 503').waitFor({ state: 'detached' });

  await item('invalid UTF-8').getByRole('link').click();
  await see(card('Details').locator('dl > div', { hasText: 'Parent' }), 'parse');
  await see(main, 'Blob reference');
  assert.equal(await main.locator('a.trace').getAttribute('href'), `https://traces.example/trace/${trace}`);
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

  const unsampled = `00-${'f'.repeat(32)}-${'f'.repeat(16)}-00`;
  await api('/executions?wait_ms=25000', { execution: 'unsampled', input: [{ route: 'reject', headers: { traceparent: unsampled } }] });
  await open(page, 'executions/unsampled');
  for (const [heading, link] of [['Failed items', card('Failed items').getByRole('row', { name: 'corrupt' }).getByRole('link')], ['Details', main.getByRole('link', { name: 'Timeline' })]]) {
    await card(heading).waitFor();
    assert.equal(await main.locator('a.trace').count(), 0, `trace links beside ${heading}`);
    await link.click();
  }
  await see(main, 'In the dead-letter queue');
  assert.equal(await main.locator('a.trace').count(), 0, 'trace links in the timeline');

  // A run that a publish has created has a result, but no stored input.
  await api('/queues/closed/summarize/messages', {});
  await api('/executions/closed/close', { final: { route: 'report' } });
  await open(page, 'executions/closed');
  await see(card('Result'), '9007199254740993');
  await inspect(page, 'run-closed');
});
