import { get, post, queryString, session } from '../lib/api.js';
import { openDialog } from '../lib/dialog.js';
import { h } from '../lib/dom.js';
import { bytes, duration, label, localTime, plural, queueName, relativeTime } from '../lib/format.js';
import { icon } from '../lib/icons.js';
import { live, refresh } from '../lib/live.js';
import { payloadCard } from '../lib/payload.js';
import { href } from '../lib/route.js';
import { action, badge, button, card, incompleteNotice, notice, pageHeader, queueLink, stateBadge, toneOf } from '../lib/ui.js';

/** Returns a trace's ID, as a link if the gateway has a trace URL. The IDs come from untrusted headers. */
export function traceLink(trace, span) {
  if (!/^[0-9a-f]{32}$/.test(trace)) return null;
  if (!session.trace_url) return h('span.mono', { title: 'Set trace_url on the gateway to link to traces' }, trace);
  const url = session.trace_url.replaceAll('{trace_id}', trace).replaceAll('{span_id}', /^[0-9a-f]{16}$/.test(span) ? span : '');
  return h('a.trace.mono', { href: url, target: '_blank', rel: 'noopener noreferrer', title: `Open trace ${trace}` }, `${trace.slice(0, 16)}…`, icon('external'));
}

export function cancelMessage(id, queue) {
  openDialog({
    title: 'Cancel this message?',
    content: [h('p.mono', id), h('p', `This permanently removes the message from ${queueName(queue)}. If a worker is handling it, the handler's context is cancelled.`)],
    confirm: 'Cancel message',
    style: 'destructive',
    submit: () => post(`/messages/${id}/cancel${queryString({ queue })}`).then(({ unchecked = [] }) => ['Cancelled the message', ...unchecked].join('. ')),
  });
}

export const messagePage = ({ id, signal }) => [
  pageHeader({ title: ['Message ', h('span.mono', id)], description: 'Its history in every queue that it reached.', actions: button('Refresh', refresh, { symbol: 'redrive' }) }),
  // A history searches the logs of all services, which is too expensive to poll.
  live(signal, { interval: 0, load: () => get(`/messages/${encodeURIComponent(id)}`, {}, signal), render }),
];

function render(history) {
  const unchecked = [...(history.unchecked ?? []), ...(history.unchecked_queues ?? [])];
  return [
    incompleteNotice(history),
    unchecked.length > 0 && notice('warn', 'The history may be incomplete', `Not searched: ${unchecked.join(', ')}`),
    history.queues.map((q) => card({ title: queueLink(q.queue), note: q.skipped ? badge('Skipped', 'warn') : stateBadge(q.final_state || q.state), actions: queueActions(history.message_id, q) },
      h('ol.timeline', [published(q), omitted(q), ...(q.events ?? []).map(pastEvent), lastEvent(q)].filter(Boolean).map(entry)))),
    history.queues.map((q) => q.result && payloadCard({ message_id: history.message_id, payload: q.result }, 'Result')),
    history.queues.map((q) => q.result_error && notice('warn', 'The result was not kept', `The message succeeded, but ${q.result_error}.`)),
    history.queues.map((q) => q.stack && card({ title: 'Stack of the last failure', note: queueName(q.queue) }, h('pre.code', { tabindex: 0, role: 'group', 'aria-label': 'Stack' }, q.stack))),
    history.filtered?.map((f) => notice('neutral', `Not delivered to ${f.queue}`, `The filter of ${f.worker} excluded the message: ${JSON.stringify(f.filters)}`)),
  ];
}

function queueActions(id, { state, queue }) {
  if (state === 'dead') return h('a.button.secondary', { href: href('dead-letters', { queue }, id) }, 'Open dead letter');
  return state !== 'ended' && action('Cancel message', () => cancelMessage(id, queue), { style: 'danger' });
}

function entry({ tone, title, at, error, details = [], trace }) {
  const parts = [...details, trace && h('span', 'trace ', trace)].filter(Boolean);
  return h(`li.${tone}`,
    h('strong', title),
    at && h('time.muted', { datetime: at, title: relativeTime(at) }, localTime(at)),
    error && h('div.failure.mono', error),
    parts.length > 0 && h('div.muted', parts.map((part, i) => [i > 0 && ' · ', part])));
}

const by = (actor) => (actor ? ` by ${actor}` : '');

/** Matches a traceparent whose sampled flag is set, and captures its trace and span IDs. */
const sampledParent = /^..-(\w+)-(\w+)-.[13579bdf]/;

const published = (q) => ({
  tone: 'info',
  title: `Published${by(q.publisher)}`,
  at: q.published_at,
  details: [bytes(q.size_bytes), q.group && `group ${q.group}`, q.priority && `priority ${q.priority}`, q.unique_key && `unique key ${q.unique_key}`,
    q.expires_at && `must start by ${localTime(q.expires_at)}`],
  trace: traceLink(...(sampledParent.exec(q.traceparent)?.slice(1) ?? [])),
});

const omitted = (q) => q.omitted_events && { tone: 'neutral', title: `${plural(q.omitted_events, 'earlier event')} no longer stored` };

const delivery = ({ worker, took_ms: took }) => [worker && `worker ${worker}`, took && `took ${duration(took)}`];

function pastEvent(e) {
  const common = { at: e.at, error: e.error, trace: traceLink(e.trace_id, e.span_id) };
  if (e.kind === 'attempt') {
    const details = [...delivery(e), e.due && `retry after ${duration(Math.max(new Date(e.due) - new Date(e.at), 0))}`];
    return { ...common, tone: 'warn', title: `Attempt ${e.attempt}: ${label(e.outcome ?? 'ended').toLowerCase()}`, details };
  }
  if (e.kind === 'expired') return { ...common, tone: 'warn', title: 'Expired before its first attempt' };
  if (e.kind === 'dead_lettered' || e.kind === 'diverted') return { ...common, tone: 'bad', title: 'Dead-lettered', details: [`reason: ${e.reason ?? e.kind}`] };
  if (e.kind === 'replaced') return { ...common, tone: 'info', title: 'Replaced', details: [h('span', 'by ', h('a.mono', { href: href('messages', {}, e.replaced_by) }, e.replaced_by))] };
  return { ...common, tone: 'info', title: label(e.kind) + by(e.actor) };
}

/** Returns the entry for the message's final or current state. */
function lastEvent(q) {
  if (q.final_state) return { tone: toneOf(q.final_state), title: label(q.final_state), at: q.ended_at, details: delivery(q) };
  if (q.skipped) return { tone: 'warn', title: 'Skipped', details: ['its execution has continued without it, so the dead letter cannot be redriven'] };
  const [title, ...details] = {
    ended: ['Ended', q.dest && `handed over to ${q.dest}; later events are no longer in the logs`],
    dead: ['In the dead-letter queue', 'waiting to be redriven or discarded'],
    delayed: [`Delayed for attempt ${q.attempt}`, q.due && `due ${relativeTime(q.due)}`],
    ready: [`Ready for attempt ${q.attempt}`, q.entry && plural(q.entry.consumers, 'consumer')],
    awaiting_key: ['Waiting for the running message that it replaces'],
    in_flight: [`Attempt ${q.attempt} is running`, q.entry?.worker && `worker ${q.entry.worker}`, q.entry?.since && `started ${relativeTime(q.entry.since)}`,
      'progress' in q && `progress ${JSON.stringify(q.progress)}`],
  }[q.state] ?? [label(q.state)];
  return { tone: toneOf(q.state), title, at: q.ended_at, details: [...details, q.broker_queue && `in ${q.broker_queue}`] };
}
