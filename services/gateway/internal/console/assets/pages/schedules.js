import { APIError, get, post, queryString, request, session } from '../lib/api.js';
import { openDialog, perform } from '../lib/dialog.js';
import { h } from '../lib/dom.js';
import { number, queueName } from '../lib/format.js';
import { live } from '../lib/live.js';
import { headersCard, payloadCard, toBase64 } from '../lib/payload.js';
import { href } from '../lib/route.js';
import { matchesFilter, nameFilter, table } from '../lib/table.js';
import { action, badge, button, emptyState, field, pageHeader, queueLink, select, time } from '../lib/ui.js';
import { noMatches } from './queues.js';

const encode = (text) => toBase64(new TextEncoder().encode(text));

const pathOf = (name) => `/schedules/${encodeURIComponent(name)}`;

/** Parses lines of the form NAME=VALUE. */
const parseHeaders = (text) => Object.fromEntries(text.split('\n').map((line) => line.trim()).filter(Boolean).map((line) => {
  const at = line.indexOf('=');
  if (at < 1) throw new APIError('INVALID_ARGS', `Invalid header "${line}": use NAME=VALUE.`);
  return [line.slice(0, at), line.slice(at + 1)];
}));

function addSchedule() {
  const input = (name, attributes) => h('input', { name, autocomplete: 'off', spellcheck: 'false', ...attributes });
  openDialog({
    title: 'Add a schedule',
    content: [
      field('Name', input('name', { required: true })),
      h('div.columns',
        field('Cron expression', input('cron', { required: true, placeholder: '30 2 * * mon-fri' }), 'Minute, hour, day, month, weekday'),
        field('Time zone', input('time_zone', { value: Intl.DateTimeFormat().resolvedOptions().timeZone, placeholder: 'UTC' }))),
      h('div.columns',
        field('Publish to', select({ name: 'kind' }, [['queue', 'Queue'], ['topic', 'Topic'], ['start', 'Route of a new execution']], 'queue')),
        field('Destination', input('destination', { required: true, placeholder: 'run-1/parse' }))),
      h('div.columns',
        field('Function', input('function'), 'Only for a named queue'),
        field('Namespace', input('namespace', { placeholder: 'default' }))),
      field('Payload', h('textarea.short', { name: 'payload', spellcheck: 'false' })),
      field('Headers', h('textarea.short', { name: 'headers', spellcheck: 'false' }), 'One NAME=VALUE per line'),
      h('label.checkbox', h('input', { type: 'checkbox', name: 'skip' }), 'Skip a tick while the previous run is pending'),
    ],
    confirm: 'Add',
    submit: async ({ kind, destination, payload, headers, skip, ...spec }) => {
      if (skip) spec.skip_if_pending = true;
      const { changed } = await post('/schedules', { ...spec, [kind]: destination, payload: encode(payload), headers: parseHeaders(headers) });
      return changed ? `Added the schedule ${spec.name}` : `The schedule ${spec.name} already exists`;
    },
  });
}

const removeSchedule = ({ name, application }) => openDialog({
  title: `Remove the schedule ${name}?`,
  content: h('p', 'It stops publishing. The messages that it has already published stay in their queues.',
    application && ` The application ${application} has declared it, so it can be removed only while none of its workers does.`),
  confirm: 'Remove schedule',
  style: 'destructive',
  submit: () => request('DELETE', pathOf(name)).then(() => `Removed the schedule ${name}`),
});

const pause = ({ name }) => perform(() => post(`${pathOf(name)}/pause`).then(() => `Paused the schedule ${name}. A deployment does not resume it.`));

const resume = ({ name }) => perform(() => post(`${pathOf(name)}/resume`).then(() => `Resumed the schedule ${name}. The ticks of the pause are not published.`));

function trigger({ name, start, paused }) {
  // The dialog keeps one id, so that confirming again after a timeout publishes no second message.
  const id = crypto.getRandomValues(new BigUint64Array(1))[0].toString(36);
  openDialog({
    title: `Trigger the schedule ${name}?`,
    content: h('p', start ? 'It starts one execution now. ' : 'It publishes one message now. ', paused ? 'The schedule stays paused.' : 'Its regular ticks do not move.'),
    confirm: 'Trigger schedule',
    submit: async () => {
      const { execution, message_id: messageID } = await post(`${pathOf(name)}/trigger${queryString({ id })}`);
      return execution ? `Started the execution ${execution}` : `Published the message ${messageID}`;
    },
  });
}

const showPayload = ({ name, payload, headers = {}, final }) => openDialog({
  title: `Payload of the schedule ${name}`,
  content: [
    payloadCard({ message_id: name, payload }),
    headersCard({ headers: Object.fromEntries(Object.entries(headers).map(([header, value]) => [header, [value]])) }),
    final?.data && payloadCard({ message_id: `${name}-final`, payload: final.data }, 'Payload of the final stage'),
  ],
});

const actions = (s) => [
  button('Payload', () => showPayload(s)),
  !s.ended_at && action('Trigger', () => trigger(s)),
  s.paused ? action('Resume', () => resume(s)) : action('Pause', () => pause(s)),
  !session.applications && action('Remove', () => removeSchedule(s), { style: 'danger' }),
];

function destination(s) {
  if (s.start) return [s.start, h('small', `New execution per tick${s.final ? `, then ${s.final.route}` : ''}`), s.on_end && h('small', `On end: ${s.on_end.function}`)];
  return s.topic ? [s.topic, h('small', 'Topic')] : [queueLink(s.queue), s.function && h('small', `${s.namespace}/${s.function}`)];
}

/** Returns the time of a tick or a trigger, with a link to its execution or message if the user can open that. */
function runLink(at, messageID, execution) {
  const url = execution ? href('executions', {}, execution) : messageID && !session.applications && href('messages', {}, messageID);
  return url ? h('a', { href: url }, time(at)) : time(at);
}

const lastRun = ({ last_run: at, last_message_id: messageID, last_trigger: t }) => [
  at ? runLink(at, messageID) : h('span.muted', t ? 'No tick yet' : 'Never'),
  t && h('small', { title: `Triggered by ${t.actor}` }, 'Triggered ', runLink(t.at, t.message_id, t.execution)),
];

const status = (s) => [
  s.paused ? [badge('Paused', 'warn'), h('small', s.paused_by && `By ${s.paused_by}, `, time(s.paused_at))] : s.failing ? badge('Failing', 'bad') : badge('OK', 'good'),
  s.skip_if_pending && h('small', 'Skips while pending', s.last_skipped && [`: ${number(s.skipped)} skipped, last `, time(s.last_skipped)]),
  s.last_error && h('small.clamp', { title: s.last_error }, time(s.last_error_at), `: ${s.last_error}`),
];

export function schedulesPage({ signal }) {
  const view = live(signal, {
    interval: 5000,
    load: () => get('/schedules', {}, signal),
    render: ({ schedules }) => h('section.card', table({
      rows: schedules.filter((s) => matchesFilter(s.name, s.start ?? s.topic ?? queueName(s.queue), s.function)),
      key: (s) => s.name,
      empty: schedules.length ? noMatches() : emptyState('No schedules yet', session.applications ? 'An application declares them in its code.' : ['Add one with ', h('code', 'waybill schedule add'), '.'], 'calendar'),
      columns: [
        { name: 'Schedule', cell: (s) => [h('strong', s.name), s.application && h('small', s.ended_at ? 'No longer declared' : `Declared by ${s.actor}`)] },
        { name: 'Cron', cell: (s) => [h('span.mono', s.cron), h('small', s.time_zone)] },
        { name: 'Destination', cell: destination },
        { name: 'Next run', sort: (s) => s.next_run ?? '', cell: (s) => s.next_run && time(s.next_run) },
        { name: 'Last run', cell: lastRun },
        { name: 'State and last error', style: 'main', cell: status },
        { name: 'Actions', style: 'buttons', cell: actions },
      ],
    })),
  });
  return [
    pageHeader({
      title: 'Schedules',
      description: 'Cron schedules. Each tick publishes one message.',
      actions: !session.applications && action('Add schedule', addSchedule, { style: 'primary' }),
    }),
    h('div.filters', nameFilter('Filter by schedule or destination', view)),
    view,
  ];
}
