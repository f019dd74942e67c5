import { h } from '../lib/dom.js';
import { plural } from '../lib/format.js';
import { live } from '../lib/live.js';
import { href } from '../lib/route.js';
import { matchesFilter, nameFilter, table } from '../lib/table.js';
import { badge, card, emptyState, pageHeader } from '../lib/ui.js';
import { depthColumns, listNotices, loadQueues, noMatches, oldestColumn, queueBadges } from './queues.js';

const maxTopics = 50;

export function topicsPage({ signal }) {
  const view = live(signal, { load: () => loadQueues({}, signal), render });
  return [
    pageHeader({ title: 'Topics', description: 'Each subscriber of a topic receives its own copy of a message, in its own queue.' }),
    h('div.filters', nameFilter('Filter by topic or subscriber', view)),
    view,
  ];
}

function render(queues) {
  const subscribers = queues.items.filter((q) => q.topic);
  const topics = [...Map.groupBy(subscribers.filter((q) => matchesFilter(q.queue)), (q) => q.topic)];
  return [
    listNotices(queues),
    topics.slice(0, maxTopics).map(topicCard),
    topics.length > maxTopics && h('p.muted', `Showing ${maxTopics} of ${plural(topics.length, 'topic')}. Filter to see others.`),
    topics.length === 0 && queues.missing.length === 0 && h('section.card', subscribers.length ? noMatches() : emptyState('No topics yet', 'A topic appears when a worker subscribes to it.', 'topics')),
  ];
}

/** Returns the kind and name of the subscriber that owns a queue. */
function subscriberOf({ queue, topic }) {
  const [, prefix, name] = queue.slice(topic.length).match(/^::(observer:|@|listen:)(.*)$/) ?? [queue, '', queue];
  return { name, kind: { 'observer:': 'Observer', '@': 'Consumer group', 'listen:': 'Listener' }[prefix] };
}

function topicCard([topic, queues]) {
  const isDetached = (q) => q.detached_at && !q.receiving;
  return card({
    title: topic,
    note: plural(queues.length, 'subscriber'),
    actions: queues.some((q) => q.dead > 0) && h('a', { href: href('dead-letters', { topic }) }, 'Dead letters'),
  }, table({
    rows: queues,
    key: (q) => q.queue,
    columns: [
      {
        name: 'Subscriber',
        style: 'name',
        cell: (q) => h('span.badges', h('a', { href: href('queues', {}, q.queue) }, subscriberOf(q).name), h('span.muted', subscriberOf(q).kind),
          queueBadges(q), isDetached(q) && badge('Not receiving', 'warn')),
      },
      ...depthColumns((q) => ({ queue: q.queue })),
      oldestColumn(),
    ],
  }));
}
