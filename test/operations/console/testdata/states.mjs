// Checks the empty states on a new mesh, and the error states. The unavailable broker, the stall and the pipeline are simulated.

import assert from 'node:assert/strict';
import { click, expectedErrors, inspect, open, run, see } from './browser.mjs';

await run(async (page) => {
  for (const [route, text] of Object.entries({
    '': 'No queues yet', topics: 'No topics yet', executions: 'No executions yet', delayed: 'No delayed messages', tasks: 'No tasks yet',
    schedules: 'No schedules yet', workers: 'No workers are connected', nowhere: 'Page not found', 'dead-letters': 'No dead letters',
  })) {
    await open(page, route);
    await see(page, text);
  }
  await inspect(page, 'state-empty');

  expectedErrors.push(/Failed to load resource/);
  await open(page, 'queues/%2Fjobs%2Ftypo');
  await see(page, 'This queue does not exist');
  await open(page, 'dead-letters?filter=%7B');
  await see(page, 'The filter is not valid');

  const broker = { id: '1', name: 'rabbit', kind: 'rabbitmq', address: 'amqp://mq:5672', state: 'active', counted: false, unavailable_reason: 'connection refused' };
  broker.warnings = ['queue queue:shop:orders has reached max-length'];
  await page.route(/\/api\/v1\/brokers(\?|$)/, (route) => route.fulfill({ json: { brokers: [broker] } }));
  await open(page, '');
  await see(page, broker.warnings[0]);
  await open(page, 'cluster');
  await see(page, broker.warnings[0]);
  await see(page, 'Broker rabbit is unavailable');
  await see(page.getByRole('row', { name: 'rabbit' }), 'Unknown');
  await inspect(page, 'state-broker-unavailable');

  await page.route('**/api/v1/dead-letters/causes', (route) => route.fulfill({ json: { causes: [], total: 0, unavailable_brokers: ['rabbit: connection refused'] } }));
  await open(page, 'dead-letters');
  await see(page, 'rabbit: connection refused');
  await see(page, 'No dead letters on the available brokers');

  const stall = {
    cause: 'consumer_refused',
    since: new Date(Date.now() - 240_000).toISOString(),
    detail: 'failed to consume from broker rabbit: failed to open a connection for consumers: Exception (403) Reason: "no access to this vhost"',
    remedy: "Raise the broker's limit on connections, channels or consumers, or correct the permission or queue that the error names.",
  };
  const stalled = { queue: '/queue/shop/orders', ready: 1280, in_flight: 0, delayed: 0, dead: 0, bytes: 0, consumers: 2, stall, effective: { backoff_ms: 2000, backoff_type: 'linear' } };
  await page.route(/\/api\/v1\/queues(\?|$)/, (route) => route.fulfill({ json: { queues: [stalled] } }));
  const ready = { message_id: '01900000-0000-7000-8000-000000000001', size_bytes: 2, payload: 'e30=', unique_key: 'order-7', expires_at: '2031-06-15T12:00:00Z' };
  await page.route('**/api/v1/messages?*', (route) => route.fulfill({ json: { messages: [ready] } }));
  await open(page, 'queues');
  await see(page.getByRole('row', { name: 'shop/orders' }), 'Stalled: consumer refused');
  await inspect(page, 'state-stalled-list');
  await open(page, `queues/${encodeURIComponent(stalled.queue)}`);
  await see(page, stall.detail);
  await see(page, stall.remedy);
  await inspect(page, 'state-stalled-queue');
  await see(page, /backoff 2.*linear/);
  await click(page, 'View');
  await see(page.getByRole('dialog'), 'order-7');
  await see(page.getByRole('dialog'), '2031-06-1');
  await page.keyboard.press('Escape');

  const missing = ['the dlq service is unavailable'];
  const uncounted = { ...stalled, stall: undefined, partial_reason: missing[0], unknown: ['dead', 'in_handover', 'bytes'] };
  await page.route(/\/api\/v1\/queues(\?|$)/, (route) => route.fulfill({ json: { queues: [uncounted], missing } }));
  await open(page, 'queues');
  await see(page, 'The dlq service is unavailable');
  await see(page.locator('td[data-label="Ready"]'), '1,280');
  await see(page.locator('td[data-label="Dead"]'), 'Unknown');
  await inspect(page, 'state-service-missing-list');
  await open(page, `queues/${encodeURIComponent(stalled.queue)}`);
  await see(page.getByRole('link', { name: 'Dead letters Unknown' }), 'Unknown');
  await inspect(page, 'state-service-missing-queue');

  const counts = { published: 1200, acknowledged: 1200, failed_attempts: 0, discarded: 0, ready: 0, in_flight: 0, delayed: 0, in_handover: 0, dead: 0, consumers: 1 };
  let acknowledged = 300;
  const pipeline = () => ({
    ...counts, execution: 'crawl', state: 'running', started_at: stall.since, closed_at: stall.since, warnings: ['queue /queue/crawl/index has no consumer'],
    routes: [
      { route: 'fetch', next: ['parse', 'thumbnails.generate.large'] },
      { route: 'index', acknowledged: 0, ready: 1200, consumers: 0 },
      { route: 'list', next: ['fetch', 'list'] },
      { route: 'parse', next: ['fetch', 'index', 'unlisted'], acknowledged: acknowledged += 50, ready: 400, failed_attempts: 31, dead: 7 },
      { route: 'thumbnails.generate.large', next: ['index'] },
    ].map((r) => ({ ...counts, ...r })),
  });
  await page.route('**/executions/crawl/status', (route) => route.fulfill({ json: pipeline() }));
  await open(page, 'executions/crawl');
  await see(page.locator('.stage'), /\d\/s/);
  assert.deepEqual(await page.locator('.stage strong').allTextContents(), ['list', 'fetch', 'parse', 'thumbnails.generate.large', 'index']);
  assert.deepEqual([await page.locator('.edge').count(), await page.locator('.edge.back').count()], [7, 2]);
  assert.equal(await page.getByRole('link', { name: '7 dead in parse' }).getAttribute('href'), '#/dead-letters?queue=%2Fqueue%2Fcrawl%2Fparse');
  await inspect(page, 'state-pipeline');

  await page.unrouteAll();
  await open(page, 'queues');
  await page.context().setOffline(true);
  await see(page, 'The gateway is unreachable');
  await see(page, 'The data below is from');
  await page.context().setOffline(false);
  await page.getByText('The gateway is unreachable').waitFor({ state: 'detached' });

  await page.route('**/upgrade', async (route) => {
    const status = await (await route.fetch()).json();
    await route.fulfill({ json: { ...status, target_level: status.level + 1, blockers: [], pending: [{ name: 'next', level: status.level + 1, summary: 'a test' }] } });
  });
  await open(page, 'cluster');
  await see(page, 'is not finalized');
  await page.unrouteAll({ behavior: 'wait' });
});
