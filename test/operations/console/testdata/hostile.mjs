// Displays markup, a 1 MiB payload, deeply nested JSON and invalid UTF-8 wherever a message appears.

import assert from 'node:assert/strict';
import { readFile } from 'node:fs/promises';
import { api, click, confirm, inspect, open, run, see } from './browser.mjs';

const { MARKUP, MARKUP_ID, LARGE_ID, BINARY_ID, NESTED_ID } = process.env;

await run(async (page) => {
  const main = page.getByRole('main');
  const payload = main.getByRole('group', { name: 'Payload', exact: true });
  const editor = page.getByRole('textbox', { name: 'Payload' });
  const stored = async (id) => Buffer.from((await api(`/dead-letters/${id}`)).payload, 'base64');
  const readyQueue = `queues/${encodeURIComponent('/queue/hostile/ready')}`;

  await open(page, readyQueue);
  for (const text of ['{"blob"', '[[[[']) {
    await click(main, 'Next page');
    await see(main, text);
  }

  for (const route of ['', 'dead-letters', `messages/${MARKUP_ID}`, readyQueue, `dead-letters/${MARKUP_ID}`]) {
    await open(page, route);
    await see(main, '<script>window.pwned');
    assert.equal(await main.locator('script, img').count(), 0);
  }
  assert.equal(await payload.innerText(), MARKUP);
  await see(main, '\\u202e');
  await see(main, 'caf\\xc3');
  await inspect(page, 'hostile-markup');

  await open(page, `dead-letters/${LARGE_ID}`);
  await see(main, 'Showing the first 64 KiB of 1 MiB');
  const [download] = await Promise.all([page.waitForEvent('download'), click(main, 'Download payload')]);
  assert.ok((await readFile(await download.path())).equals(await stored(LARGE_ID)));
  await click(main, 'Edit');
  await editor.evaluate((input) => {
    input.value = input.value.replace('x"', 'y"');
    input.dispatchEvent(new Event('input'));
  });
  await see(page.locator('dialog ins mark'), 'y');
  await confirm(page, 'Save payload');
  await see(main, 'Changes from the original');
  assert.ok((await stored(LARGE_ID)).toString().endsWith('xy"}'));
  await inspect(page, 'hostile-large');

  await open(page, `dead-letters/${NESTED_ID}`);
  assert.ok((await payload.textContent()).length < 500_000, 'the indentation is not bounded');

  await open(page, `dead-letters/${BINARY_ID}`);
  await see(main, 'not valid UTF-8');
  await see(payload, 'ff fe 00 63 61 66 c3');
  await inspect(page, 'hostile-binary');
  await click(main, 'Text');
  assert.equal(await payload.innerText(), '\ufffd\ufffd\\u0000caf\ufffd');
  await click(main, 'Edit');
  await editor.fill(Buffer.from([0xff, 0x0d, 0x0a]).toString('base64'));
  await confirm(page, 'Save payload');
  assert.deepEqual([...await stored(BINARY_ID)], [0xff, 0x0d, 0x0a]);

  await open(page, `dead-letters?search=${encodeURIComponent(MARKUP)}`);
  await see(main, '4 dead letters from 1 cause');
  assert.equal(await page.evaluate(() => window.pwned), undefined);
});
