import { list } from '../lib/api.js';
import { h } from '../lib/dom.js';
import { bytes, duration, number, plural, queueName } from '../lib/format.js';
import { live } from '../lib/live.js';
import { href } from '../lib/route.js';
import { matchesFilter, nameFilter, numberColumn, table } from '../lib/table.js';
import { badge, count, deadLetterCount, emptyState, incompleteNotice, notice, pageHeader, queueLink } from '../lib/ui.js';

export const loadQueues = (query, signal) => list('/queues', 'queues', 'queue', query, signal);

export const noQueues = ({ missing }) => missing.length === 0 && emptyState('No queues yet', 'A queue appears when a message is published to it or a worker subscribes to it.', 'queues');

export const noMatches = () => emptyState('Nothing matches the filter', 'Check the spelling, or clear the filter.', 'search');

/** Returns the warnings for a result of list(). */
export const listNotices = (result) => [
  incompleteNotice(result),
  result.more && notice('info', `Only the first ${number(result.items.length)} entries, by name, are loaded`, 'The waybill command lists all of them.'),
];

export function queueKind(q) {
  if (q.topic) return 'Topic subscriber';
  return q.queue.startsWith('/jobs/') ? 'Named queue' : 'Route';
}

/** Returns badges for the conditions that keep a queue's messages from being delivered or counted. */
export const queueBadges = (q) => [
  q.paused && badge('Paused', 'warn'),
  q.rate_limit && badge(`Rate limit ${q.rate_limit}`),
  q.all_executions?.rate_limit && badge(`Rate limit ${q.all_executions.rate_limit} across executions`),
  q.group_rate_limit && badge(`Group rate limit ${q.group_rate_limit}`),
  q.all_executions?.group_rate_limit && badge(`Group rate limit ${q.all_executions.group_rate_limit} across executions`),
  q.group_concurrency > 0 && badge(`Group concurrency ${q.group_concurrency}`),
  q.all_executions?.queue_concurrency > 0 && badge(`Concurrency ${q.all_executions.queue_concurrency} across executions`),
  q.all_executions?.group_concurrency > 0 && badge(`Group concurrency ${q.all_executions.group_concurrency} across executions`),
  q.stall && h('span', { title: q.stall.detail }, badge(`Stalled: ${q.stall.cause.replaceAll('_', ' ')}`, 'bad')),
  q.incompatible && h('span', { title: q.incompatible.error }, badge('Incompatible messages', 'warn')),
  !q.paused && q.ready > 0 && q.consumers === 0 && badge('No consumers', 'warn'),
  q.blocked_groups > 0 && q.stall?.cause !== 'group_blocked' && badge('Blocked groups', 'bad'),
  q.partial_reason && !q.unknown && q.stall?.cause !== 'broker_unavailable' && h('span', { title: q.partial_reason }, badge('Broker unavailable', 'bad')),
];

/** Returns known(count) for a count of a queue, or a lower bound if a service or broker that contributes to it is unavailable. */
export function depth(q, name, known = count) {
  const unknown = q.unknown ?? (q.partial_reason ? ['ready', 'delayed', 'dead'] : []);
  if (!unknown.includes(name)) return known(q[name]);
  return h('span.muted', { title: q.partial_reason }, q[name] ? `${number(q[name])}+` : 'Unknown');
}

/** Returns the columns with the message counts of a queue. */
export const depthColumns = (deadLetterQuery) => [
  numberColumn('Ready', (q) => q.ready, (q) => depth(q, 'ready')),
  numberColumn('In flight', (q) => q.in_flight, (q) => depth(q, 'in_flight')),
  numberColumn('Delayed', (q) => q.delayed, (q) => depth(q, 'delayed')),
  numberColumn('Dead', (q) => q.dead, (q) => depth(q, 'dead', (n) => deadLetterCount(n, deadLetterQuery(q)))),
  numberColumn('Consumers', (q) => q.consumers, (q) => depth(q, 'consumers')),
];

export const oldestColumn = () => numberColumn('Oldest ready', (q) => q.oldest_ready_ms, (q) => q.oldest_ready_ms > 0 && duration(q.oldest_ready_ms));

/** Returns a warning with links to the first stalled queues, which may be far down the list. */
function stallNotice(queues) {
  const stalled = queues.filter((q) => q.stall);
  return stalled.length > 0 && notice('bad', `${plural(stalled.length, 'queue')} with ready messages and idle workers ${stalled.length === 1 ? 'is' : 'are'} stalled`,
    stalled.slice(0, 5).map((q) => h('span', queueLink(q.queue), `: ${q.stall.detail}`)));
}

export function queuesPage({ query, signal }) {
  const view = live(signal, {
    load: () => loadQueues({ execution: query.execution }, signal),
    render: (queues) => [listNotices(queues), stallNotice(queues.items), h('section.card', table({
      rows: queues.items.filter((q) => matchesFilter(q.queue)).toSorted((a, b) => queueName(a.queue).localeCompare(queueName(b.queue))),
      key: (q) => q.queue,
      empty: queues.items.length ? noMatches() : noQueues(queues),
      columns: [
        { name: 'Queue', style: 'name', sort: (q) => queueName(q.queue), cell: (q) => h('span.badges', queueLink(q.queue), queueBadges(q)) },
        { name: 'Kind', style: 'minor', sort: queueKind, cell: (q) => h('span.muted', queueKind(q), q.type && `, ${q.type}`) },
        ...depthColumns((q) => ({ queue: q.queue })),
        oldestColumn(),
        numberColumn('Size', (q) => q.bytes, (q) => h('span.muted', q.unknown ? 'Unknown' : bytes(q.bytes))),
      ],
    }))],
  });
  return [
    pageHeader(query.execution
      ? { title: query.execution, description: 'The queues of this execution.', parent: { title: 'Execution', href: href('executions', {}, query.execution) } }
      : { title: 'Queues', description: 'The routes of executions, named queues and the queues of topic subscribers.' }),
    h('div.filters', nameFilter('Filter by name', view)),
    view,
  ];
}
