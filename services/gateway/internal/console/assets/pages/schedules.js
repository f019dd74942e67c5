import { APIError, get, post, request } from '../lib/api.js';
import { openDialog } from '../lib/dialog.js';
import { h } from '../lib/dom.js';
import { number, queueName } from '../lib/format.js';
import { live } from '../lib/live.js';
import { href } from '../lib/route.js';
import { matchesFilter, nameFilter, table } from '../lib/table.js';
import { action, badge, emptyState, field, pageHeader, queueLink, select, time } from '../lib/ui.js';
import { noMatches } from './queues.js';

const toBase64 = (text) => btoa(Array.from(new TextEncoder().encode(text), (byte) => String.fromCharCode(byte)).join(''));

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
      const { changed } = await post('/schedules', { ...spec, [kind]: destination, payload: toBase64(payload), headers: parseHeaders(headers) });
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
  submit: () => request('DELETE', `/schedules/${encodeURIComponent(name)}`).then(() => `Removed the schedule ${name}`),
});

function destination(s) {
  if (s.start) return [s.start, h('small', `New execution per tick${s.final ? `, then ${s.final.route}` : ''}`), s.on_end && h('small', `On end: ${s.on_end.function}`)];
  return s.topic ? [s.topic, h('small', 'Topic')] : [queueLink(s.queue), s.function && h('small', `${s.namespace}/${s.function}`)];
}

function lastRun(s) {
  if (!s.last_run) return h('span.muted', 'Never');
  return s.last_message_id ? h('a', { href: href('messages', {}, s.last_message_id) }, time(s.last_run)) : time(s.last_run);
}

const status = (s) => [
  s.failing ? badge('Failing', 'bad') : badge('OK', 'good'),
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
      empty: schedules.length ? noMatches() : emptyState('No schedules yet', ['Add one with ', h('code', 'waybill schedule add'), '.'], 'calendar'),
      columns: [
        { name: 'Schedule', cell: (s) => [h('strong', s.name), s.application && h('small', `Declared by ${s.actor}`)] },
        { name: 'Cron', cell: (s) => [h('span.mono', s.cron), h('small', s.time_zone)] },
        { name: 'Destination', cell: destination },
        { name: 'Next run', sort: (s) => s.next_run ?? '', cell: (s) => s.next_run && time(s.next_run) },
        { name: 'Last run', cell: lastRun },
        { name: 'State and last error', style: 'main', cell: status },
        { name: 'Actions', style: 'buttons', cell: (s) => action('Remove', () => removeSchedule(s), { style: 'danger' }) },
      ],
    })),
  });
  return [
    pageHeader({
      title: 'Schedules',
      description: 'Cron schedules. Each tick publishes one message.',
      actions: action('Add schedule', addSchedule, { style: 'primary' }),
    }),
    h('div.filters', nameFilter('Filter by schedule or destination', view)),
    view,
  ];
}
