// Inspects every page and the main dialogs with the data of an incident, and uses the keyboard.

import assert from 'node:assert/strict';
import { api, click, confirm, inspect, loaded, open, run, see } from './browser.mjs';

await run(async (page) => {
  const { causes } = await api('/dead-letters/causes');
  const task = await api('/tasks', { kind: 'redrive', selector: { cause: causes[1].id }, rate: 0.2 });
  const { message_id: id, queue } = causes.find((c) => c.pattern.includes('currency')).sample;
  await api(`/dead-letters/${id}/edit`, { queue, patch: [{ op: 'replace', path: '/currency', value: 'EUR' }] });
  await api('/schedules', { name: 'nightly-report', cron: '30 2 * * mon-fri', time_zone: 'Europe/Berlin', queue: 'reports/build' });
  await api('/schedules', { name: 'heartbeat', cron: '* * * * * *', topic: 'heartbeats' });
  await api('/schedules', { name: 'warm-cache', cron: '* * * * * *', queue: 'caches/warm' });
  await api('/queues/caches/warm/messages', {}); // the schedule may not have created the execution yet
  await api('/executions/caches/close', {});

  for (const [name, route, text] of [
    ['queues', 'queues', 'No consumers'],
    ['queue', `queues/${encodeURIComponent('/queue/catalog-import-0412/index')}`, 'ORD-'],
    ['topics', 'topics', 'Consumer group'],
    ['executions', 'executions', 'checkout'],
    ['execution', 'executions/catalog-import-0412', 'has no consumer'],
    ['delayed', 'delayed', 'Scheduled'],
    ['schedules', 'schedules', 'EXECUTION_CLOSED'],
    ['dead-letters', `dead-letters?cause=${causes[0].id}`, 'Messages with this cause'],
    ['tasks', 'tasks', task.id],
    ['task', `tasks/${task.id}`, 'Remaining'],
    ['message', `messages/${causes[0].sample.message_id}`, 'Attempt 3: failed'],
    ['workers', 'workers', 'mail::send'],
    ['cluster', 'cluster', 'Service instances'],
    ['audit', 'audit', 'dlq.edit'],
    ['overview', '', 'Tasks in progress'],
    ['dead-letter', `dead-letters/${id}`, 'Changes from the original'],
  ]) {
    await open(page, route);
    await see(page.getByRole('main'), text);
    await inspect(page, name);
  }

  await click(page, 'Edit');
  const editor = page.getByRole('textbox', { name: 'Payload' });
  await editor.fill((await editor.inputValue()).replace('"DE"', '"AT"'));
  await see(page.locator('dialog ins'), '"AT"');
  await inspect(page, 'edit-dialog');
  await confirm(page, 'Back');

  await page.keyboard.press('g');
  await page.keyboard.press('d');
  await see(page, 'First seen');
  await loaded(page);
  await page.keyboard.press('j');
  await page.keyboard.press('Enter');
  await see(page, 'Messages with this cause');
  await click(page, 'Redrive all matching');
  await page.getByLabel('Rate').fill('50');
  await see(page, 'At this rate');
  await inspect(page, 'redrive-dialog');
  await page.keyboard.press('Escape');
  await page.getByRole('dialog').waitFor({ state: 'detached' });

  await open(page, 'schedules');
  await click(page, 'Add schedule');
  for (const [name, value] of Object.entries({ name: 'digest', cron: '@weekly', destination: 'mail/digest', payload: 'Grüße', headers: 'kind=a=b' })) {
    await page.locator(`dialog [name=${name}]`).fill(value);
  }
  await page.locator('dialog [name=skip]').check();
  await inspect(page, 'schedule-dialog');
  await confirm(page, 'Add');
  const [digest] = (await api('/schedules')).schedules;
  assert.deepEqual([Buffer.from(digest.payload, 'base64').toString(), digest.headers, digest.skip_if_pending], ['Grüße', { kind: 'a=b' }, true]);
  await click(page.getByRole('row', { name: 'digest' }), 'Remove');
  await confirm(page, 'Remove schedule');
  await page.getByRole('row', { name: 'digest' }).waitFor({ state: 'detached' });

  await page.keyboard.press('f');
  await page.keyboard.type(id);
  await page.keyboard.press('Enter');
  await see(page, 'In the dead-letter queue');

  await click(page, 'Theme: system');
  await click(page, 'Theme: light');
  await page.reload();
  await loaded(page);
  assert.equal(await page.evaluate(() => getComputedStyle(document.documentElement).colorScheme), 'dark');

  await page.setViewportSize({ width: 390, height: 844 });
  await click(page, 'Menu');
  await click(page, 'Workers', 'link');
  await see(page, 'thumbnailer');
});
