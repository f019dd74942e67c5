import { get, post } from '../lib/api.js';
import { openCountedDialog, reportAffected } from '../lib/counted.js';
import { perform } from '../lib/dialog.js';
import { h } from '../lib/dom.js';
import { label, plural, queueName } from '../lib/format.js';
import { live } from '../lib/live.js';
import { table } from '../lib/table.js';
import { action, badge, card, emptyState, incompleteNotice, messageLink, notice, pageHeader, pager, queueLink, time } from '../lib/ui.js';
import { cancelMessage } from './message.js';

export const delayedPage = ({ query, signal }) => [
  pageHeader({ title: 'Delayed', description: 'Messages that are held for a retry or until a scheduled time, earliest first.' }),
  delayedCard(query.after, signal),
];

export const release = async (selection) => `Released ${plural((await post('/delayed/release', selection)).count, 'message')}`;

/** Asks whether to release the delayed messages of one queue, or of all queues. */
export const releaseAll = (queue) => openCountedDialog({
  title: `Release the delayed messages${queue ? ` of ${queueName(queue)}` : ''}?`,
  content: h('p', 'Retries and scheduled messages become ready immediately. This does not consume an attempt.'),
  verb: 'Release',
  path: '/delayed/release',
  request: () => (queue ? { queue } : { all: true }),
  countOf: (reply) => reply.count,
  report: (reply, counted) => reportAffected('Released', reply.count, counted),
});

function delayedCard(after, signal) {
  return live(signal, {
    load: () => get('/delayed', { after, limit: 50 }, signal),
    render: (page) => card({ title: 'Delayed messages', note: plural(page.total, 'message'), actions: page.messages.length > 0 && !page.unlisted && action('Release all', () => releaseAll(), { symbol: 'play' }) },
      incompleteNotice(page),
      page.unlisted > 0 && notice('warn', `Remote brokers hold ${plural(page.unlisted, 'delayed message')}`,
        'These cannot be listed or released. Set `delay: mesh` on the broker to store later retries in the mesh.'),
      table({
        rows: page.messages,
        key: (m) => `${m.queue} ${m.message_id}`,
        empty: !page.unlisted && emptyState('No delayed messages', 'Retries and scheduled messages wait here until they are due.', 'clock'),
        columns: [
          { name: 'Message', cell: (m) => messageLink(m.message_id) },
          { name: 'Queue', cell: (m) => queueLink(m.queue) },
          { name: 'Reason', cell: (m) => badge(label(m.reason), m.reason === 'retry' ? 'warn' : 'neutral') },
          { name: 'Last error', style: 'main', cell: (m) => m.error && h('span.clamp.one', m.error) },
          { name: 'Next attempt', style: 'number', cell: (m) => m.attempt },
          { name: 'Due', cell: (m) => time(m.due) },
          {
            name: 'Actions',
            style: 'buttons',
            cell: (m) => [
              action('Release', () => perform(() => release({ message_id: m.message_id, queue: m.queue }))),
              action('Cancel', () => cancelMessage(m.message_id, m.queue), { style: 'danger' }),
            ],
          },
        ],
      }),
      pager(page.next)),
  });
}
