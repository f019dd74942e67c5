import { getExact, post, session } from '../lib/api.js';
import { addSample, rate } from '../lib/chart.js';
import { openDialog, perform } from '../lib/dialog.js';
import { h, update } from '../lib/dom.js';
import { bytes, compact, duration, label, number, plural } from '../lib/format.js';
import { graph } from '../lib/graph.js';
import { live } from '../lib/live.js';
import { href, navigate } from '../lib/route.js';
import { stageOrder } from '../lib/stages.js';
import { numberColumn, table } from '../lib/table.js';
import { action, bar, card, count, emptyState, executionLink, field, labelLinks, notice, pageHeader, tiles, time, timestamp } from '../lib/ui.js';
import { failuresCard, joinsCard, progressCard, signalDialog, signalsCard, stateCard, untakenSignalsCard } from './execution-items.js';
import { payloadsView } from './execution-payloads.js';
import { elapsed, executionBadges, hasExpired, pending, total } from './executions.js';
import { traceLink } from './message.js';
import { depthColumns } from './queues.js';

const maxRoutes = 64; // protocol.MaxStatusRoutes
const attemptsPerTrace = 500; // tracing.MaxAttempts

const waitNames = {
  worker: 'a worker', broker: 'a broker', pause: 'the end of a pause', rate: 'a rate limit', signal: 'a signal', room: 'space that other executions hold',
};

const isRunning = (e) => e.state === 'open' || e.state === 'running';
const queueOf = (e, r) => `/queue/${e.execution}/${r.route}`;

export function executionPage({ id, signal }) {
  const header = h('div');
  const showHeader = (e) => update(header, pageHeader({
    title: id,
    parent: { title: 'Executions', href: href('executions') },
    description: e && h('span.badges', executionBadges(e), labelLinks('executions', e.labels), executionFacts(e)),
    actions: e && [e.can_rerun && action('Rerun', () => rerun(e), { symbol: 'redrive', 'data-key': 'rerun' }), executionActions(e)],
  }));
  const payloads = payloadsView(signal);
  let samples = [];
  const load = async () => {
    const e = { routes: [], ...await getExact(`/executions/${encodeURIComponent(id)}/status`, {}, signal) };
    const counters = Object.fromEntries([['', e.acknowledged], ...e.routes.map((r) => [r.route, r.acknowledged])]);
    samples = addSample(samples, { at: Date.now(), counters });
    await payloads.load(e);
    return e;
  };
  const render = (e) => {
    const speed = (route) => {
      const perSecond = isRunning(e) && rate(samples, route);
      return perSecond > 0 && `${compact(perSecond)}/s`;
    };
    showHeader(e);
    return [
      h('div.notices', executionNotices(e)),
      executionTiles(e, speed('')),
      h('div.stack', stateCard(e), progressCard(e), signalsCard(e), untakenSignalsCard(e), failuresCard(e), joinsCard(e)),
      payloads.element,
      stagesCard(e, speed, view.clientWidth - 2),
    ];
  };
  const view = live(signal, { load, render, interval: 2000 });
  addEventListener('resize', view.repaint, { signal });
  showHeader();
  return [header, view];
}

const executionFacts = (e) => [
  ['Started', timestamp(e.started_at)],
  ['Deadline', e.deadline && (e.kept_until ? `after ${duration(new Date(e.deadline) - new Date(e.started_at))}` : timestamp(e.deadline))],
  ['Resumable until', e.resumable_until && timestamp(e.resumable_until)],
  ['Expires', e.kept_until && time(e.kept_until)],
  ['Holds', (e.memory_bytes > 0 || e.storage_bytes > 0) && `${bytes(e.memory_bytes)} of memory, ${bytes(e.storage_bytes)} of storage`],
  ['User', e.user],
  ['Rerun of', e.rerun_of && executionLink(e.rerun_of)],
  ['Trace', traceLink(e.trace_id)],
  ['Linked traces', (e.trace_id || session.trace_url) && e.acknowledged + e.failed_attempts > attemptsPerTrace && h('span.mono', { title: 'Search for this attribute in your tracing UI' }, `waybill.execution=${e.execution}`)],
].map(([name, value]) => value && h('span.fact', `${name} `, value));

function rerun({ execution }) {
  // The id is chosen once, so that submitting again after a timeout starts no second execution. It keeps the prefix,
  // because workers may be restricted to that.
  const id = `${execution.replace(/-rerun-\w+$/, '').slice(0, 48)}-rerun-${Date.now().toString(36)}`;
  openDialog({
    title: `Rerun ${execution}?`,
    content: [
      h('p', 'This starts a new execution with the same input and settings. Every stage runs again.'),
      field('ID of the new execution', h('input', { name: 'execution', value: id, required: true })),
    ],
    confirm: 'Start execution',
    submit: async (values) => navigate('executions', {}, (await post(`/executions/${encodeURIComponent(execution)}/rerun`, values)).execution),
  });
}

function executionActions(e) {
  const { execution } = e;
  const change = (verb, done) => () => perform(() => post(`/queues/${verb}`, { execution }).then(() => `${done} ${execution}`));
  const end = (verb, done, style, effect) => () => openDialog({
    title: `${label(verb)} ${execution}?`,
    content: h('p', effect),
    confirm: `${label(verb)} execution`,
    style,
    submit: () => post(`/executions/${encodeURIComponent(execution)}/${verb}`).then(() => `${done} ${execution}`),
  });
  const close = end('close', 'Closed', 'primary', 'The execution refuses outside publishes, and ends when its messages and their follow-ups are done. It cannot be reopened or get a final stage later.');
  const cancel = end('cancel', 'Cancelled', 'destructive', 'This ends the execution and permanently deletes its messages, including dead letters.');
  return (isRunning(e) || e.resumable_until) && [
    action('Signal', () => signalDialog(e), { 'data-key': 'signal' }),
    !session.applications // such a user can pause only single queues
      && (e.paused ? action('Resume', change('resume', 'Resumed'), { symbol: 'play', style: 'primary' }) : action('Pause', change('pause', 'Paused'), { symbol: 'pause' })),
    e.state === 'open' && action('Close', close, { symbol: 'check', 'data-key': 'close' }),
    action('Cancel', cancel, { symbol: 'trash', style: 'danger' }),
  ];
}

const executionNotices = (e) => [
  e.state === 'failed' && notice('bad', 'This execution has failed', e.cause,
    hasExpired(e) ? 'It can no longer be resumed.' : e.dead > (e.skipped ?? 0) && !e.failures && h('a', { href: href('dead-letters', { execution: e.execution }) }, `Redrive its ${plural(e.dead - (e.skipped ?? 0), 'dead letter')} to resume it`)),
  e.state === 'cancelled' && e.cause && notice(e.reason === 'deadline' ? 'bad' : 'info', 'This execution was cancelled', e.cause),
  e.skipped > 0 && notice('warn', `This execution has skipped ${plural(e.skipped, 'item')}`, 'Its result does not include skipped items or the work that they would have emitted.'),
  e.abandoned && !e.failed && e.state !== 'cancelled' && notice('bad', 'This execution can no longer succeed', 'A dead letter was discarded or has expired, messages were purged, or the loss of a message was accepted.'),
  e.warnings && notice('warn', 'This execution needs attention', e.warnings),
  e.state === 'open' && e.finished && notice('info', 'This execution is idle', 'It has no pending messages. It gets an outcome once it is closed.'),
  e.waits_for && notice('info', `This execution waits for ${e.waits_for.map((reason) => waitNames[reason] ?? reason).join(', ')}`),
  e.deletion_pending && notice('info', 'The messages are still being deleted'),
];

function executionTiles(e, speed) {
  const times = [['Closed ', e.closed_at], ['Ended ', e.ended_at]].filter(([, at]) => at).map(([name, at]) => h('div', name, timestamp(at)));
  const progress = [`of ${number(total(e))}`, speed, e.discarded > 0 && `${number(e.discarded)} discarded`];
  return tiles([
    { name: 'Acknowledged', series: 'acknowledged', value: number(e.acknowledged), note: progress.filter(Boolean).join(' · ') },
    { name: 'Pending', series: 'ready', value: number(pending(e)), note: `${number(e.in_flight)} in flight · ${number(e.delayed)} delayed` },
    { name: 'Dead letters', series: 'dead', value: number(e.dead), note: plural(e.failed_attempts, 'failed attempt'), url: e.dead > 0 && href('dead-letters', { execution: e.execution }) },
    { name: 'Duration', value: duration(elapsed(e)), note: e.state === 'open' ? 'Still open' : times },
  ]);
}

/** Returns a route's name, with a link to its queue unless that may have been deleted. */
const routeName = (e, r) => (isRunning(e) || r.dead > 0 ? h('a', { href: href('queues', {}, queueOf(e, r)) }, r.route) : r.route);

/** Returns the tone and the text that describe what a route is doing. */
function activity(e, r) {
  if (pending(r) === 0 && r.failed > 0) return ['bad', plural(r.failed, 'failed item')];
  if (pending(r) === 0 && r.held > 0) return ['neutral', `${compact(r.held)} waiting`];
  if (pending(r) === 0 && r.skipped > 0) return ['warn', `${compact(r.skipped)} skipped`];
  if (pending(r) === 0) return r.discarded > 0 ? ['neutral', `${compact(r.discarded)} discarded`] : ['good', isRunning(e) ? 'Idle' : 'Ended'];
  if (e.paused) return ['warn', 'Paused'];
  if (r.waits_for && r.consumers > 0) return ['neutral', `Waits for ${r.waits_for.join(', ')}`];
  return r.ready > 0 && r.consumers === 0 ? ['warn', 'No consumers'] : ['info', `${compact(pending(r))} pending`];
}

function stage(e, r, speed) {
  const [tone, text] = activity(e, r);
  return h(`div.stage.${r.dead > (r.skipped ?? 0) ? 'bad' : tone}`,
    h('strong', { title: r.route }, routeName(e, r)),
    h('div', h('span', `${compact(r.acknowledged)} of ${compact(total(r))}`), h('span.muted', speed)),
    bar(r.acknowledged / total(r), tone),
    h(tone === 'warn' ? 'span.count.warn' : 'span.muted', { title: text }, text),
    h('div',
      h('span.muted', r.failed_attempts > 0 ? `${compact(r.failed_attempts)} failed` : 'No failures'),
      r.dead > 0 && h('a.count.bad', { href: href('dead-letters', { queue: queueOf(e, r) }), 'aria-label': `${compact(r.dead)} dead in ${r.route}` }, `${compact(r.dead)} dead`)));
}

/** Returns the milliseconds from the start of a route's first acknowledged attempt to the end of its last. */
const stageDuration = (r) => (r.last_finished_at ? new Date(r.last_finished_at) - new Date(r.first_started_at) : 0);

const joinNote = (r) => r.members && h('small', `Joins ${r.members.join(', ')}`);

const backpressureNote = (r) => r.waits_for && h('small', `Backpressure: waits for ${r.waits_for.join(', ')}`);

const budgetNote = (r) => r.max_failed > 0 && h('small', `Failure budget: ${number((r.failed ?? 0) + (r.skipped ?? 0))} of ${number(r.max_failed)}`);

function stagesCard(e, speed, room) {
  if (e.routes.length === 0) return h('section.card', emptyState('No stages', 'This execution has had no messages.', 'executions'));
  const note = e.routes.length < maxRoutes ? 'Arrows show where handlers have sent messages. A join follows the stages that it waits for.' : `Only the first ${maxRoutes} routes, by name, are shown.`;
  const order = stageOrder(e);
  return card({ title: 'Stages', note, actions: isRunning(e) && h('a', { href: href('queues', { execution: e.execution }) }, 'Show the queues') },
    graph('Graph of the stages', e.routes.map((r) => ({ id: r.route, next: [...order.get(r.route)], content: stage(e, r, speed(r.route)) })), room),
    table({
      rows: e.routes,
      key: (r) => r.route,
      columns: [
        { name: 'Route', style: 'name', sort: (r) => r.route, cell: (r) => [routeName(e, r), r.next && h('small', `Sends to ${r.next.join(', ')}`), joinNote(r), backpressureNote(r), budgetNote(r)] },
        ...['published', 'acknowledged', 'failed_attempts'].map((name) => numberColumn(label(name), (r) => r[name], (r) => count(r[name]))),
        numberColumn('Duration', stageDuration, (r) => r.last_finished_at && [duration(stageDuration(r)), h('small', `${duration(r.handler_ms ?? 0)} in handlers`)]),
        ...depthColumns((r) => ({ queue: queueOf(e, r) })),
      ],
    }));
}
