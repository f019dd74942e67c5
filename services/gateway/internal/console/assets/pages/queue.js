import { APIError, get, post, session } from '../lib/api.js';
import { addSample, latencyCharts, trafficCharts } from '../lib/chart.js';
import { openCountedDialog, reportAffected } from '../lib/counted.js';
import { perform } from '../lib/dialog.js';
import { h, update } from '../lib/dom.js';
import { backoff, bytes, duration, executionOf, number, plural, queueName } from '../lib/format.js';
import { live, poll } from '../lib/live.js';
import { href } from '../lib/route.js';
import { action, incompleteNotice, notice, pageHeader, tiles } from '../lib/ui.js';
import { messagesCard } from './queue-messages.js';
import { optionsCard } from './queue-options.js';
import { depth, queueBadges, queueKind } from './queues.js';

export function queuePage({ id: queue, signal }) {
  const header = h('div');
  const charts = trafficCharts();
  const details = h('div.stack');
  let messages;
  let policy; // of a named queue
  const showHeader = (q) => update(header, pageHeader({
    title: queueName(queue),
    parent: { title: 'Queues', href: href('queues') },
    description: q && h('span.badges', [queueKind(q), q.type, !q.unknown?.includes('consumers') && plural(q.consumers, 'consumer'), !q.unknown && bytes(q.bytes), backoff(q.effective ?? policy)].filter(Boolean).join(' · '), queueBadges(q)),
    actions: q && queueActions(q),
  }));
  let samples = [];
  const load = async () => {
    const page = await get('/queues', { queue }, signal);
    const q = page.queues?.[0];
    if (!q) throw page.missing ? new APIError('UNAVAILABLE', page.missing.join('; ')) : new APIError('NOT_FOUND', 'This queue does not exist. It may have been deleted.');
    if (queue.startsWith('/jobs/')) policy ??= await loadPolicy(queue, signal);
    if (!page.missing) samples = addSample(samples, { at: Date.now(), gauges: q, counters: q.counters ?? {} });
    return { q, page };
  };
  const render = ({ q, page }) => {
    showHeader(q);
    charts.show(samples);
    messages ??= messagesCard(queue, signal);
    if (!details.hasChildNodes()) details.append(charts, session.applications ? '' : liveLatencies(queue, signal), messages, optionsCard(queue, signal));
    messages.follow(q);
    return [incompleteNotice(page), queueNotices(q), queueTiles(q)];
  };
  showHeader();
  return [header, live(signal, { load, render, interval: 2000 }), details];
}

/** Returns the latency charts of a queue. A failed or partial sample leaves a gap, and the page reports the cause elsewhere. */
function liveLatencies(queue, signal) {
  const charts = latencyCharts(queue.startsWith('/queue/') ? 'in all executions, per 30 s' : 'per 30 s');
  let samples = [];
  poll(signal, 2000, async () => {
    const histograms = await get('/queues/latency', { queue }, signal).catch(() => undefined);
    if (histograms && !histograms.missing) charts.show(samples = addSample(samples, { at: Date.now(), histograms }));
  });
  return charts;
}

/** Returns a named queue's effective options. The page works without them, for example after the queue was removed. */
const loadPolicy = (queue, signal) => get(`/job-queues/${encodeURIComponent(queueName(queue))}`, {}, signal).then((q) => q.effective ?? q.options, () => ({}));

const queueNotices = (q) => [
  q.stall && notice('bad', `This queue has been stalled for ${duration(Math.max(0, Date.now() - new Date(q.stall.since)))}`,
    `It has ready messages and idle workers, but delivers nothing. Cause: ${q.stall.detail}.`, q.stall.remedy),
  q.incompatible && notice('warn', `Workers have handed back ${plural(q.incompatible.count, 'message')} that they cannot decode`,
    `Latest error, from ${q.incompatible.worker || 'a worker'}: ${q.incompatible.error || 'unknown'}`, q.incompatible.remedy),
  q.waits_for && notice('info', `This queue waits for ${q.waits_for.join(', ')}`, 'Backpressure pauses its deliveries until the backlog there has shrunk.'),
  q.paused && notice('warn', `This queue is paused${q.paused_by ? ` by ${q.paused_by}` : ''}`, 'It accepts messages but delivers none. Its workers stay connected.'),
  q.partial_reason && !q.unknown && notice('warn', 'A broker is unavailable, so the counts are too low', q.partial_reason),
  q.counters?.expired_unstarted > 0 && notice('info', `${plural(q.counters.expired_unstarted, 'message')} expired in total`, 'They were discarded because their first attempt did not start in time.'),
  q.unserved && notice('warn', 'No worker serves some of the functions that have jobs here', q.unserved.slice(0, 5).map((f) => `${f.namespace}/${f.id}`)),
];

const total = (q, counter) => !q.unknown && `${number(q.counters?.[counter])} ${counter} in total`;

const queueTiles = (q) => tiles([
  { name: 'Ready', series: 'ready', value: depth(q, 'ready', number), note: q.oldest_ready_ms ? `Oldest has waited ${duration(q.oldest_ready_ms)}` : total(q, 'published') },
  { name: 'In flight', series: 'in_flight', value: depth(q, 'in_flight', number), note: total(q, 'acknowledged') },
  { name: 'Delayed', series: 'delayed', value: depth(q, 'delayed', number), note: total(q, 'retried') },
  { name: 'Dead letters', series: 'dead', value: depth(q, 'dead', number), note: 'Show by cause →', url: href('dead-letters', { queue: q.queue }) },
]);

function queueActions(q) {
  const { queue, paused } = q;
  const name = queueName(queue);
  const change = (verb, done) => () => perform(() => post(`/queues/${verb}`, { queue }).then(() => `${done} ${name}`));
  const countOf = (reply) => reply.ready + reply.delayed;
  const purge = () => openCountedDialog({
    title: `Purge ${name}?`,
    content: [
      h('p', 'This permanently deletes the ready messages. Messages in flight and dead letters are kept.'),
      h('label.checkbox', h('input', { type: 'checkbox', name: 'delayed' }), h('span', 'Also delete the delayed messages')),
      executionOf(queue) && notice('warn', `This can fail the execution ${executionOf(queue)}`,
        'Each purged message becomes a failed item that cannot be redriven. Beyond the failure budget of the stage, the execution cannot succeed until you skip them on its page.'),
    ],
    verb: 'Purge',
    style: 'destructive',
    path: '/queues/purge',
    request: (values) => ({ queue, delayed: 'delayed' in values }),
    countOf,
    report: (reply, counted) => reportAffected('Purged', countOf(reply), counted),
  });
  return [
    paused ? action('Resume', change('resume', 'Resumed'), { symbol: 'play', style: 'primary' }) : action('Pause', change('pause', 'Paused'), { symbol: 'pause' }),
    action('Purge', purge, { symbol: 'trash', style: 'danger' }),
  ];
}
