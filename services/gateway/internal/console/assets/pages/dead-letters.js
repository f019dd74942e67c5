// The triage page. The URL's query is a selector, which the lists and all bulk actions share.

import { get } from '../lib/api.js';
import { causeName, loadCauses } from '../lib/causes.js';
import { h } from '../lib/dom.js';
import { abbreviate, bytes, label, localTime, number, plural, queueName, sum } from '../lib/format.js';
import { icon } from '../lib/icons.js';
import { followCount, live, refresh } from '../lib/live.js';
import { href, setQuery } from '../lib/route.js';
import { selectionFor } from '../lib/selection.js';
import { table } from '../lib/table.js';
import { action, badge, bar, button, card, emptyState, errorNotice, filterForm, incompleteNotice, messageLink, pageHeader, pager, queueLink, select, time } from '../lib/ui.js';
import { exportDeadLetters, startTask } from './dead-letter-actions.js';

const selectorFields = ['queue', 'topic', 'execution', 'cause', 'error', 'search', 'label', 'task', 'since', 'until', 'filter'];
const pageSize = 25;
// With more causes than this, selecting one hides the others, so that its messages are in view.
const maxCausesAboveMessages = 6;
// maxSearchRequests bounds the search for one page. The next page continues it.
const maxSearchRequests = 100;

export const noDeadLetters = (unavailableBrokers) =>
  emptyState(`No dead letters${unavailableBrokers ? ' on the available brokers' : ''}`, 'Messages that are rejected or run out of attempts appear here, grouped by error.');

export function deadLettersPage({ query, signal }) {
  const selector = Object.fromEntries(selectorFields.filter((name) => query[name]).map((name) => [name, query[name]]));
  const { cause, ...allCauses } = selector;
  const readsPayloads = selector.search || selector.filter || selector.label;
  const messages = h('div.stack');
  const showMessages = (isUseful) => {
    if (isUseful && !messages.hasChildNodes()) messages.append(messagesCard({ selector, after: query.after, signal }));
    messages.hidden = !isUseful;
  };
  // Counting the causes of a payload search reads every dead letter, so the first matches do not wait for it.
  showMessages(readsPayloads);
  const causesView = live(signal, {
    interval: readsPayloads ? 0 : 10_000,
    load: () => loadCauses(allCauses, signal),
    render: (reply) => {
      showMessages(reply.total > 0);
      messages.firstChild?.follow(cause ? reply.causes.find((c) => c.id === cause)?.count ?? 0 : reply.total);
      return [incompleteNotice(reply), causesCard(reply, query, allCauses)];
    },
    renderError: (error, ...details) => {
      showMessages(error.code === 'TIMEOUT'); // any other error would appear twice
      return errorNotice(error, ...details);
    },
  });
  return [
    pageHeader({
      title: 'Dead letters',
      description: 'Messages that were rejected or ran out of attempts, grouped by cause.',
      actions: [button('Refresh', refresh, { symbol: 'redrive' })],
    }),
    filters(query),
    chips(selector),
    causesView,
    messages,
  ];
}

function filters(query) {
  const input = (name, text) => h('input', { name, id: `filter-${name}`, value: query[name], placeholder: text, 'aria-label': text, autocomplete: 'off' });
  // The URL holds an absolute time, so that a shared link selects the same dead letters later.
  const periods = [[15, 'Last 15 minutes'], [60, 'Last hour'], [1440, 'Last 24 hours'], [10_080, 'Last 7 days']]
    .map(([minutes, text]) => [new Date(Date.now() - minutes * 60_000).toISOString(), text]);
  const current = Date.parse(query.since) ? [[query.since, `Since ${localTime(query.since).slice(5, 16)}`]] : [];
  return filterForm(
    h('input', { type: 'hidden', name: 'cause' }), // other filters have other causes
    h('div.search', icon('search'), h('input', { type: 'search', name: 'search', id: 'search', value: query.search, placeholder: 'Search payloads and headers', 'aria-label': 'Search payloads and headers' })),
    input('error', 'Error contains'),
    !query.topic && !query.execution && input('queue', 'Queue'),
    input('label', 'Label, as name=value'),
    input('filter', 'JSON filter'),
    select({ name: 'since', id: 'filter-since', 'aria-label': 'Time of failure' }, [['', 'Any time'], ...current, ...periods], query.since));
}

/** Returns a link that removes each selector field that the form has no control for. */
function chips(selector) {
  const names = ['topic', 'execution', 'task', 'until'].filter((name) => selector[name]);
  return names.length > 0 && h('div.actions', names.map((name) =>
    h('a.chip', { href: href('dead-letters', { ...selector, [name]: '' }), title: 'Remove this filter' }, `${name === 'task' ? 'Failed again after task' : label(name)}: ${selector[name]}`, icon('close'))));
}

function causesCard({ causes, total, omitted_causes: omitted = 0, unavailable_brokers: unavailable }, query, selector) {
  const isFiltered = Object.keys(selector).length > 0;
  if (total === 0) {
    return h('section.card', isFiltered
      ? emptyState('No dead letters match', ['The payload search is case-sensitive. ', h('a', { href: href('dead-letters') }, 'Clear the filters')], 'search')
      : noDeadLetters(unavailable));
  }
  const isSelected = (c) => c.id === query.cause;
  const queues = (c) => abbreviate((c.queues ?? []).map(queueName).join(', '), 100);
  return card({ title: 'Causes', note: `${plural(total, 'dead letter')} from ${plural(causes.length + omitted, 'cause')}` },
    table({
      rows: causes.length > maxCausesAboveMessages && causes.some(isSelected) ? causes.filter(isSelected) : causes,
      key: (c) => c.id,
      selected: isSelected,
      columns: [
        {
          name: 'Cause',
          style: 'main',
          cell: (c) => [
            h('a.clamp', { id: `cause-${c.id}`, href: href('dead-letters', { ...selector, cause: isSelected(c) ? '' : c.id }), 'aria-current': isSelected(c) && 'true' }, causeName(c.id)),
            h('small', `${label(c.reason)} in ${queues(c)}`),
          ],
        },
        { name: 'Count', style: 'number', cell: (c) => h('div.share', bar(c.count / total, 'bad'), h('strong', number(c.count))) },
        { name: 'First seen', cell: (c) => h('span.muted', time(c.first_seen)) },
        { name: 'Last seen', cell: (c) => time(c.last_seen) },
        { name: 'Actions', style: 'buttons', cell: (c) => action('Redrive', () => startTask('redrive', { ...selector, cause: c.id })) },
      ],
    }),
    omitted > 0 && h('footer.muted', `${plural(total - sum(causes, (c) => c.count), 'dead letter')} from less frequent causes are not shown. Filter by error or queue to see them.`));
}

/** Reads one page. The server bounds the work of each request, so a sparse search needs several. */
async function search(selector, after, signal) {
  const page = { letters: [], next: after };
  for (let i = 0; i < maxSearchRequests && page.letters.length < pageSize; i++) {
    const part = await get('/dead-letters/search', { ...selector, after: page.next, limit: pageSize - page.letters.length }, signal);
    page.letters.push(...(part.dead_letters ?? []));
    page.next = part.next;
    if (!page.next) break;
  }
  return page;
}

/** Returns the list of dead letters. Its method `follow` takes their number, as the causes show it. */
function messagesCard({ selector, after, signal }) {
  const checked = selectionFor(selector);
  const change = (edit) => () => {
    edit();
    view.repaint();
  };
  const start = (kind) => () => startTask(kind, checked.narrow(selector), () => checked.clear());
  const render = ({ letters, next }) => {
    const scope = checked.size ? `${checked.size} selected` : Object.keys(selector).length ? 'all matching' : 'all';
    // The other pages are unknown, so the dialog decides for them.
    const candidates = checked.size ? checked.letters : !next && !after && letters;
    const areAllSkipped = candidates.length > 0 && candidates.every((l) => l.skipped);
    return card({
      title: selector.cause ? 'Messages with this cause' : 'Messages',
      note: selector.cause ? button('Show all causes', () => setQuery({ cause: '', after: '' }), { style: 'quiet', symbol: 'close' }) : 'Oldest first',
      actions: [
        checked.size > 0 && button('Clear selection', change(() => checked.clear()), { style: 'quiet', 'data-key': 'clear' }),
        button(`Export ${scope}`, () => exportDeadLetters(checked.narrow(selector)), { symbol: 'download' }),
        action(`Discard ${scope}`, start('discard'), { symbol: 'trash', style: 'danger' }),
        action(`Redrive ${scope}`, start('redrive'), { symbol: 'redrive', style: 'primary', disabled: areAllSkipped }),
      ],
    },
    table({
      rows: letters,
      key: (l) => `${l.queue} ${l.message_id}`,
      selected: (l) => checked.has(l),
      empty: emptyState(next ? 'No match so far' : `No ${after ? 'further ' : ''}dead letters ${selector.cause ? 'have this cause' : 'match'}`, next ? 'The next page continues the search.' : 'They may have been redriven or discarded.', 'search'),
      columns: [
        { name: 'Select', style: 'check', cell: (l) => h('input', { type: 'checkbox', 'aria-label': `Select ${l.message_id}`, checked: checked.has(l), onchange: change(() => checked.toggle(l)) }) },
        { name: 'Message', cell: (l) => [messageLink(l.message_id, href('dead-letters', { queue: l.queue }, l.message_id)), l.edits > 0 && [' ', badge('Edited', 'info')], l.skipped && [' ', badge('Skipped', 'warn')]] },
        { name: 'Error', style: 'main', cell: (l) => h('span.clamp.one', abbreviate(l.error, 300)) },
        { name: 'Queue', cell: (l) => queueLink(l.queue) },
        { name: 'Attempts', style: 'number', cell: (l) => l.attempts },
        { name: 'Size', style: 'number', cell: (l) => h('span.muted', bytes(l.size_bytes)) },
        { name: 'Failed', cell: (l) => time(l.last_failure) },
      ],
    }),
    pager(next));
  };
  const view = live(signal, { interval: 0, load: () => search(selector, after, signal), render });
  view.follow = followCount(view, ({ letters, next }) => ({ rows: letters.length, more: next, isPart: after }));
  return view;
}
