import { get } from '../lib/api.js';
import { causeName, loadCauses } from '../lib/causes.js';
import { rate, trafficCharts } from '../lib/chart.js';
import { h, update } from '../lib/dom.js';
import { compact, number, plural } from '../lib/format.js';
import { live } from '../lib/live.js';
import { href } from '../lib/route.js';
import { isCurrent, samples } from '../lib/stats.js';
import { table } from '../lib/table.js';
import { badge, card, deadLetterCount, errorNotice, incompleteNotice, notice, pageHeader, queueLink, tiles } from '../lib/ui.js';
import { brokerWarnings } from './cluster.js';
import { noDeadLetters } from './dead-letters.js';
import { depth, loadQueues, noQueues, queueBadges } from './queues.js';
import { isActive, taskTable } from './tasks.js';

const topRows = 6;

export function overviewPage({ signal }) {
  const totals = h('div');
  const charts = trafficCharts();
  const draw = () => {
    update(totals, totalTiles());
    charts.show(samples);
  };
  addEventListener('stats', draw, { signal });
  draw();
  const health = h('div.actions');
  const readiness = live(signal, {
    load: () => get('/ready', {}, signal),
    render: (ready) => {
      update(health, healthBadge(ready));
      return [
        !ready.ready && notice('bad', 'The mesh is not ready', ready.not_ready),
        ready.warnings && notice('warn', plural(ready.warnings.length, 'warning'), ready.warnings),
      ];
    },
    renderError: (error) => {
      update(health, badge('Status unknown'));
      return errorNotice(error);
    },
    interval: 5000,
    quiet: true,
  });
  return [
    pageHeader({ title: 'Overview', description: 'Live totals of all queues and brokers.', actions: health }),
    readiness,
    // The readiness reports unavailable brokers, and the errors that also affect this request.
    live(signal, { load: () => get('/brokers', { count: 'false' }, signal), render: ({ brokers }) => brokers.map(brokerWarnings), renderError: () => null, interval: 10_000, quiet: true }),
    totals,
    charts,
    // The card of causes reports the errors that also affect tasks.
    live(signal, { load: () => get('/tasks', {}, signal), render: activeTasks, renderError: () => null, quiet: true }),
    h('div.columns',
      card({ title: 'Largest backlogs', actions: h('a', { href: href('queues') }, 'All queues') },
        live(signal, { load: () => loadQueues({}, signal), render: largestQueues, interval: 5000 })),
      card({ title: 'Top causes of dead letters', actions: h('a', { href: href('dead-letters') }, 'All causes') },
        live(signal, { load: () => loadCauses({ limit: topRows }, signal), render: topCauses, interval: 10_000 }))),
  ];
}

function healthBadge({ ready, warnings, services }) {
  if (!ready) return badge('Not ready', 'bad');
  return badge(`${plural(services.length, 'service instance')} ready`, warnings ? 'warn' : 'good');
}

function totalTiles() {
  const gauge = (name) => (isCurrent ? number(samples.at(-1).gauges[name]) : '–');
  const perSecond = (name, verb) => {
    const value = isCurrent ? rate(samples, name) : undefined;
    return `${value === undefined ? '–' : compact(value)} ${verb} per second`;
  };
  return tiles([
    { name: 'Ready', series: 'ready', value: gauge('ready'), note: perSecond('published', 'published'), url: href('queues', { sort: 'Ready' }) },
    { name: 'In flight', series: 'in_flight', value: gauge('in_flight'), note: perSecond('acknowledged', 'acknowledged'), url: href('queues', { sort: 'In flight' }) },
    { name: 'Delayed', series: 'delayed', value: gauge('delayed'), note: perSecond('failed', 'failed'), url: href('delayed') },
    { name: 'Dead letters', series: 'dead', value: gauge('dead'), note: perSecond('dead_lettered', 'new'), url: href('dead-letters') },
  ]);
}

function activeTasks({ tasks }) {
  const active = (tasks ?? []).filter(isActive);
  return active.length > 0 && card({ title: 'Tasks in progress' }, taskTable(active));
}

function largestQueues(queues) {
  const backlog = (q) => q.ready + q.in_flight + q.delayed + q.dead;
  return [incompleteNotice(queues), table({
    rows: queues.items.toSorted((a, b) => backlog(b) - backlog(a)).slice(0, topRows),
    key: (q) => q.queue,
    empty: noQueues(queues),
    columns: [
      { name: 'Queue', style: 'main', cell: (q) => h('span.badges', queueLink(q.queue), queueBadges(q)) },
      { name: 'Ready', style: 'number', cell: (q) => depth(q, 'ready') },
      { name: 'Delayed', style: 'number', cell: (q) => depth(q, 'delayed') },
      { name: 'Dead', style: 'number', cell: (q) => depth(q, 'dead', (n) => deadLetterCount(n, { queue: q.queue })) },
    ],
  })];
}

const topCauses = (reply) => [incompleteNotice(reply), table({
  rows: reply.causes,
  key: (c) => c.id,
  empty: noDeadLetters(reply.unavailable_brokers),
  columns: [
    { name: 'Cause', style: 'main', cell: (c) => h('a.clamp.one', { href: href('dead-letters', { cause: c.id }) }, causeName(c.id)) },
    { name: 'Count', style: 'number', cell: (c) => number(c.count) },
  ],
})];
