import { get } from '../lib/api.js';
import { h } from '../lib/dom.js';
import { bytes, duration, label, number, plural } from '../lib/format.js';
import { icon } from '../lib/icons.js';
import { live } from '../lib/live.js';
import { href, navigate } from '../lib/route.js';
import { table } from '../lib/table.js';
import { badge, bar, count, deadLetterCount, emptyState, executionLink, filterForm, incompleteNotice, labelLinks, pageHeader, pager, time } from '../lib/ui.js';

const pageSize = 50;
const tones = { open: 'info', running: 'info', succeeded: 'good', failed: 'bad', cancelled: 'neutral' };

/** Returns the number of messages of an execution or route that are neither finished nor dead letters. */
export const pending = (c) => c.ready + c.in_flight + c.delayed + c.in_handover;

/** Returns the number of messages of an execution or route. Held and foreign messages do not count as published. */
export const total = (c) => Math.max(c.published, c.acknowledged + c.dead + pending(c)) + (c.held ?? 0);

/** Returns the milliseconds from the start of an execution until its end, or until now. */
export const elapsed = (e) => Math.max(0, new Date(e.ended_at ?? Date.now()) - new Date(e.started_at));

/** Reports whether an execution has failed, and neither a redrive nor a skip can resume it. */
export const hasExpired = (e) => e.state === 'failed' && !e.resumable_until;

// An execution that has skipped items must not look complete.
const executionTone = (e) => (e.state === 'succeeded' && e.skipped > 0 ? 'warn' : tones[e.state]);

export const executionBadges = (e) => [
  badge(label(e.state), executionTone(e)),
  e.skipped > 0 && badge(`${number(e.skipped)} skipped`, 'warn'),
  e.failed > 0 && badge(plural(e.failed, 'failed item'), 'bad'),
  e.reason === 'deadline' && badge('Deadline missed', 'bad'),
  e.paused && badge('Paused', 'warn'),
  e.partial_reason && h('span', { title: e.partial_reason }, badge('Counts uncertain', 'warn')),
];

const awaitedBadges = (e) => [...new Set(e.signals?.map((s) => s.name))].map((name) => badge(`Awaits ${name}`));

const columns = [
  { name: 'Execution', style: 'name', cell: (e) => h('span.badges', executionLink(e.execution), executionBadges(e), awaitedBadges(e), labelLinks('executions', e.labels)) },
  { name: 'Application', style: 'minor', cell: (e) => e.application && h('a', { href: href('executions', { application: e.application }) }, e.application) },
  { name: 'Acknowledged', cell: (e) => h('div.task-progress', `${number(e.acknowledged)} of ${number(total(e))}`, bar(e.acknowledged / total(e), executionTone(e))) },
  { name: 'Pending', style: 'number', cell: (e) => count(pending(e)) },
  { name: 'Dead', style: 'number', cell: (e) => deadLetterCount(e.dead, { execution: e.execution }) },
  { name: 'Memory', style: 'number', cell: (e) => e.memory_bytes > 0 && [bytes(e.memory_bytes), e.user && h('small', e.user)] },
  { name: 'Started', cell: (e) => time(e.started_at) },
  { name: 'Duration', style: 'number', cell: (e) => duration(elapsed(e)) },
];

function openByID() {
  const input = h('input', { type: 'search', id: 'search', 'aria-label': 'Open an execution by ID', placeholder: 'Open an execution by ID' });
  const onsubmit = (event) => {
    event.preventDefault();
    navigate('executions', {}, input.value.trim());
  };
  return h('form.search', { onsubmit }, icon('search'), input);
}

export function executionsPage({ query: { state = '', application, prefix, label: wanted, after }, signal }) {
  const tab = (s) => h('a', { id: `state-${s}`, href: href('executions', { state: s, application, prefix, label: wanted }), 'aria-current': s === state && 'true' }, label(s || 'all'));
  const input = (name, value, placeholder) => h('input', { id: `filter-${name}`, name, value, placeholder, 'aria-label': placeholder, autocomplete: 'off' });
  const none = application || prefix || wanted ? 'No matching executions' : state ? `No ${state} executions` : 'No executions yet';
  return [
    pageHeader({ title: 'Executions', description: 'An execution is one run of a pipeline. The newest runs come first.' }),
    h('div.filters', h('div.segments', { role: 'group', 'aria-label': 'State' }, ['', ...Object.keys(tones)].map(tab)), openByID()),
    filterForm(input('application', application, 'Application'), input('prefix', prefix, 'ID prefix'), input('label', wanted, 'Label, as name=value')),
    live(signal, {
      load: () => get('/executions', { state, application, prefix, label: wanted, after, newest: true, limit: pageSize }, signal),
      render: (page) => [incompleteNotice(page), h('section.card', table({
        rows: page.executions,
        key: (e) => e.execution,
        empty: emptyState(none, 'An execution is listed from its first message until its summary expires.', 'executions'),
        columns,
      }), pager(page.next))],
    }),
  ];
}
