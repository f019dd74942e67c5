// The messages of one queue, with a tab for each state. The URL's query holds the state and the function.

import { get } from '../lib/api.js';
import { openDialog, perform } from '../lib/dialog.js';
import { h, update } from '../lib/dom.js';
import { bytes, duration, label } from '../lib/format.js';
import { icon } from '../lib/icons.js';
import { followCount, live, refresh } from '../lib/live.js';
import { headersCard, payloadCard, payloadSummary } from '../lib/payload.js';
import { currentRoute, href, replaceQuery } from '../lib/route.js';
import { table } from '../lib/table.js';
import { action, badge, button, card, emptyState, facts, messageLink, notice, time, timestamp } from '../lib/ui.js';
import { release, releaseAll } from './delayed.js';
import { cancelMessage } from './message.js';

const pageSize = 10;

const optionsCard = ({ unique_key: key, expires_at: expiry }) =>
  Boolean(key || expiry) && card({ title: 'Options' }, facts([['Unique key', key && h('span.mono', key)], ['Must start by', expiry && timestamp(expiry)]]));

const inspect = (m) => openDialog({ title: `Message ${m.message_id}`, content: [optionsCard(m), payloadCard(m), headersCard(m)], wide: true });

const cancel = (m) => action('Cancel', () => cancelMessage(m.message_id, m.queue), { style: 'danger' });

const attempt = (name) => ({ name, style: 'number', cell: (m) => m.attempt });

const age = (m) => h('span.badges.nowrap', h('span', { title: m.recovered && 'It started before the last restart or failover' }, m.recovered && 'over ', duration(m.running_ms ?? 0)),
  m.overdue && badge('Timed out', 'bad'));

// A state with the interval 0 loads only on request, or if it disagrees with its count, so that its rows stay in place.
const states = {
  ready: {
    interval: 0,
    empty: 'No message is waiting for delivery.',
    columns: [
      { name: 'Payload', style: 'main', cell: (m) => h('span.mono.clamp.one', m.read_error ?? payloadSummary(m.payload)) },
      { name: 'Size', style: 'number', cell: (m) => bytes(m.size_bytes) },
      { name: 'Published', cell: (m) => m.published_at && time(m.published_at) },
      { name: 'Actions', style: 'buttons', cell: (m) => [button('View', () => inspect(m), { disabled: Boolean(m.read_error) }), cancel(m)] },
    ],
  },
  running: {
    interval: 3000,
    empty: 'No worker is handling a message of this queue.',
    columns: [
      { name: 'Worker', cell: (m) => h('a', { href: href('workers', { q: m.worker_id }), title: m.worker_id }, m.worker) },
      attempt('Attempt'),
      { name: 'Running for', cell: age },
      { name: 'Actions', style: 'buttons', cell: cancel },
    ],
  },
  delayed: {
    interval: 3000,
    empty: 'Retries and scheduled messages wait here until they are due.',
    columns: [
      { name: 'Last error', style: 'main', cell: (m) => (m.last_failure ? h('span.clamp.one', m.error) : badge('Scheduled')) },
      attempt('Next attempt'),
      { name: 'Due', cell: (m) => time(m.due) },
      { name: 'Actions', style: 'buttons', cell: (m) => [action('Release', () => perform(() => release({ message_id: m.message_id, queue: m.queue }))), cancel(m)] },
    ],
  },
  dead: {
    interval: 0,
    empty: 'Messages that are rejected or have no attempts left appear here.',
    link: (m) => href('dead-letters', { queue: m.queue }, m.message_id),
    columns: [
      { name: 'Error', style: 'main', cell: (m) => h('span.clamp.one', m.error || label(m.reason)) },
      attempt('Attempts'),
      { name: 'Last failure', cell: (m) => m.last_failure && time(m.last_failure) },
    ],
  },
};

/**
 * Returns the card with the messages of a queue. It changes tabs and pages in place, so that the page does not scroll.
 * Its method `follow` takes the queue's latest counts.
 */
export function messagesCard(queue, pageSignal) {
  const isJobs = queue.startsWith('/jobs/');
  const tabs = h('div.segments', { role: 'group', 'aria-label': 'State' });
  const actions = h('div.actions');
  const list = h('div');
  const element = h('section.card.messages');
  let leave;

  function show(changes, after) {
    replaceQuery(changes);
    leave?.abort();
    leave = new AbortController();
    const signal = AbortSignal.any([pageSignal, leave.signal]);
    const { query } = currentRoute();
    const state = Object.hasOwn(states, query.state) ? query.state : 'ready';
    update(tabs, Object.keys(states).map((name) => h('button', { type: 'button', 'aria-pressed': String(name === state), onclick: () => show({ state: name }) }, label(name))));
    update(actions, button('Refresh', refresh, { symbol: 'redrive' }),
      state === 'delayed' && !query.function && action('Release all', () => releaseAll(queue), { symbol: 'play' }));
    const view = live(signal, {
      interval: states[state].interval,
      load: () => get('/messages', { queue, state, function: query.function, after, limit: pageSize, payloads: state === 'ready' }, signal),
      render: (page) => render(page, state, query.function, after),
    });
    const follow = followCount(view, (page) => ({ rows: page.messages?.length ?? 0, more: page.next, isPart: after || query.function || page.incomplete }));
    element.follow = (q) => follow(q[state === 'running' ? 'in_flight' : state]);
    list.replaceChildren(view);
  }

  const render = ({ messages, incomplete, next }, state, name, after) => [
    h('div.notices', incomplete && notice('warn', 'Some messages cannot be shown', incomplete)),
    table({
      rows: messages,
      key: (m) => m.message_id,
      empty: !incomplete && emptyState(`No ${state} messages${name ? ` of ${name}` : ''}${next || after ? ' on this page' : ''}`, !name && !next && !after && states[state].empty),
      columns: [
        { name: 'Message', cell: (m) => messageLink(m.message_id, states[state].link?.(m)) },
        isJobs && { name: 'Function', cell: (m) => m.function },
        ...states[state].columns,
      ],
    }),
    Boolean(next || after) && h('footer.actions', after && button('First page', () => show({})), next && button('Next page', () => show({}, next))),
  ];

  const search = isJobs && h('div.search', icon('search'), h('input', {
    type: 'search', 'aria-label': 'Function', placeholder: 'Exact function, then Enter', value: currentRoute().query.function,
    onchange: (event) => show({ function: event.target.value.trim() }),
    oninput: (event) => event.target.value === '' && show({ function: '' }),
  }));
  show({});
  update(element, h('header', h('h2', 'Messages'), tabs, search, actions), list);
  return element;
}
