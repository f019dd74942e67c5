import { get } from '../lib/api.js';
import { h } from '../lib/dom.js';
import { live } from '../lib/live.js';
import { href } from '../lib/route.js';
import { table } from '../lib/table.js';
import { badge, emptyState, filterForm, pageHeader, pager, timestamp } from '../lib/ui.js';

export function auditPage({ query: { user, action, after }, signal }) {
  const input = (id, name, value, placeholder) => h('input', { id, name, value, placeholder, 'aria-label': placeholder, autocomplete: 'off' });
  return [
    pageHeader({ title: 'Audit log', description: 'Administrative changes from the console, the CLI and the API, newest first.' }),
    filterForm(input('search', 'action', action, 'Action, such as dlq'), input('filter-user', 'user', user, 'User')),
    live(signal, {
      interval: after ? 0 : 5000,
      load: () => get('/audit', { user, action, before: after }, signal),
      render: ({ entries, next }) => h('section.card', table({
        rows: entries,
        key: (e) => e.sequence,
        empty: emptyState('No entries', user || action ? 'No change matches the filters.' : 'Changes such as a redrive or a paused queue are recorded here.', 'audit'),
        columns: [
          { name: 'Action', cell: (e) => h('a', { href: href('audit', { user, action: e.action }) }, e.action) },
          { name: 'Target and outcome', style: 'main', cell: (e) => [h('span.mono', e.target), e.detail && h('small.mono', e.detail)] },
          { name: 'Result', cell: (e) => (e.result === 'ok' ? badge('OK', 'good') : badge(e.result, 'bad')) },
          { name: 'User', cell: (e) => [h('a', { href: href('audit', { user: e.actor, action }) }, e.actor), e.self_reported && h('small', `${e.self_reported} (unverified)`)] },
          { name: 'Time', cell: (e) => h('span.muted', timestamp(e.at)) },
        ],
      }), pager(next)),
    }),
  ];
}
