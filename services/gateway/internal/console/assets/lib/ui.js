// Components that several pages share. A tone is one of good, warn, bad, info and neutral.

import { session } from './api.js';
import { h } from './dom.js';
import { label, localTime, number, queueName, relativeTime } from './format.js';
import { icon } from './icons.js';
import { currentRoute, href, setQuery } from './route.js';

/** Returns a page's heading. The parent is a link to the list that the page belongs to. */
export function pageHeader({ title, description, parent, actions }) {
  return h('header.page-header',
    h('div',
      parent && h('a.parent', { href: parent.href }, parent.title),
      h('h1', title),
      description && h('p', description)),
    actions && h('div.actions', actions));
}

export const card = ({ title, note, actions }, ...content) =>
  h('section.card', h('header', h('h2', title), note && h('span.muted', note), actions && h('div.actions', actions)), content);

export const badge = (text, tone = 'neutral') => h(`span.badge.${tone}`, text);

const stateTones = {
  good: ['active', 'online', 'healthy', 'current', 'completed', 'acknowledged', 'open', 'ok'],
  info: ['running', 'ready', 'in_flight', 'starting'],
  warn: ['paused', 'delayed', 'draining', 'degraded', 'lagging', 'stopping', 'unresponsive', 'retained', 'orphan', 'not_active'],
  bad: ['failed', 'dead', 'offline', 'standby', 'unavailable', 'unreadable'],
};

export const toneOf = (state) => Object.keys(stateTones).find((tone) => stateTones[tone].includes(state)) ?? 'neutral';

export const stateBadge = (state) => badge(label(state), toneOf(state));

export const button = (text, onclick, { symbol, style = 'secondary', ...attributes } = {}) =>
  h(`button.button.${style}`, { type: 'button', onclick, ...attributes }, symbol && icon(symbol), text);

/** Returns a button that changes the mesh. It is disabled unless the user is at least an operator. */
export function action(text, onclick, options = {}) {
  return button(text, onclick, { ...options, ...(!session.can_modify && { disabled: true, title: 'Requires the operator role' }) });
}

export const time = (at) => h('time', { datetime: at, title: localTime(at) }, relativeTime(at));

export const timestamp = (at) => h('time', { datetime: at, title: relativeTime(at) }, localTime(at).slice(0, 19));

/** Returns a count that is dimmed if it is zero, and otherwise has the given tone. */
export const count = (n, tone = 'plain') => h(n ? `span.count.${tone}` : 'span.muted', number(n));

export const executionLink = (id) => h('a', { href: href('executions', {}, id) }, id);

/** Returns a link for each label, to the list on a page that it selects. */
export const labelLinks = (page, labels = {}) =>
  Object.entries(labels).map(([name, value]) => h('a.chip', { href: href(page, { label: `${name}=${value}` }) }, `${name}=${value}`));

export const queueLink = (queue) => h('a', { href: href('queues', {}, queue) }, queueName(queue));

/** Returns a link with the end of a message's ID. The start is a timestamp, which many messages share. */
export const messageLink = (id, url = !session.applications && href('messages', {}, id)) => h(url ? 'a.mono' : 'span.mono', { href: url, title: id }, `…${id.slice(-12)}`);

export const deadLetterCount = (n, query) => (n ? h('a.count.bad', { href: href('dead-letters', query) }, number(n)) : count(0));

/** Returns a horizontal bar that is filled to a fraction between 0 and 1. */
export const bar = (fraction, tone, attributes = { 'aria-hidden': 'true' }) =>
  h(`svg.bar.${tone}`, attributes, h('rect', { height: '100%', width: `${Math.min(fraction || 0, 1) * 100}%` }));

/** Returns a list of [name, value] pairs, without those that have no value. */
export const facts = (pairs) =>
  h('dl.facts', pairs.filter(([, value]) => value).map(([name, value]) => h('div', h('dt', name), h('dd', value))));

/** Returns a row of large figures. */
export const tiles = (items) =>
  h('div.tiles', items.map(({ name, value, note, series, url }) =>
    h(url ? 'a.tile' : 'div.tile', { href: url },
      h('span.tile-name', series && h(`span.swatch.${series}`), name), h('strong', value), h('span.muted', note))));

/** Sets the `quoted` parts of a message from the gateway as code. */
const withCode = (text) => text.split(/`([^`]+)`/).map((part, i) => (i % 2 ? h('code', part) : part));

export const notice = (tone, title, ...details) =>
  h(`div.notice.${tone}`, icon({ good: 'check', info: 'info' }[tone] ?? 'warning'),
    h('div', h('strong', title), details.flat().map((d) => d && h('p', typeof d === 'string' ? withCode(d) : d))));

export const emptyState = (title, explanation, symbol = 'check') => h('div.empty', icon(symbol), h('strong', title), h('p', explanation));

/** Returns a warning if a response lacks the data of some services, shards or brokers. */
export function incompleteNotice({ missing, unavailable_brokers: brokers }) {
  return h('div.notices',
    missing?.length > 0 && notice('warn', 'Part of the mesh did not respond, so this view is incomplete', missing.map(label)),
    brokers?.length > 0 && notice('warn', 'A broker is unavailable, so its messages are not shown', brokers));
}

const errorTitles = {
  NETWORK: 'The gateway is unreachable',
  UNAVAILABLE: 'Part of the mesh is unavailable',
  TIMEOUT: 'The request timed out',
  UNSUPPORTED: 'This feature is not available',
  FORBIDDEN: 'You do not have access',
  UNAUTHENTICATED: 'Authentication failed',
  NOT_FOUND: 'Not found',
  INVALID_ARGS: 'The request is not valid',
  INVALID_FILTER: 'The filter is not valid',
  INVALID_NAME: 'The name is not valid',
};

export function errorNotice(error, ...details) {
  if (!error.code) console.error(error); // not an APIError, so a bug in the console
  const unsupported = error.code === 'UNSUPPORTED';
  const showsCause = unsupported || error.code === 'UNAVAILABLE';
  const link = showsCause && !session.applications && currentRoute().page !== 'cluster' && h('a', { href: href('cluster') }, 'Check the brokers, the cluster and pending upgrades');
  return h('div', { role: 'alert' }, notice(unsupported ? 'info' : 'bad', errorTitles[error.code] ?? 'The request failed', error.message, link, ...details));
}

export const field = (name, control, hint) => h('label.field', h('span', name), control, hint && h('small', hint));

/** Returns a select element. The options are [value, text] pairs. */
export const select = (attributes, options, selected = '') =>
  h('select', attributes, options.map(([value, text]) => h('option', { value, selected: value === selected }, text)));

/** Returns a form that copies its fields into the URL's query, and returns to the first page. */
export function filterForm(...fields) {
  const apply = (event) => {
    event.preventDefault();
    setQuery({ after: '', ...Object.fromEntries(new FormData(event.currentTarget)) });
  };
  return h('form.filters', { role: 'search', 'aria-label': 'Filters', onsubmit: apply, onchange: (event) => event.target.matches('select') && apply(event) },
    fields, h('button.button.secondary', 'Apply'));
}

/** Returns the links of a list that is paged with the query parameter `after`. */
export function pager(next) {
  const { page, id, query } = currentRoute();
  const link = (text, after) => h('a.button.secondary', { href: href(page, { ...query, after }, id) }, text);
  return Boolean(next || query.after) && h('footer.actions', query.after && link('First page', ''), next ? link('Next page', next) : null);
}
