import { list, post } from '../lib/api.js';
import { openDialog } from '../lib/dialog.js';
import { h } from '../lib/dom.js';
import { bytes, label } from '../lib/format.js';
import { live } from '../lib/live.js';
import { href } from '../lib/route.js';
import { matchesFilter, nameFilter, numberColumn, table } from '../lib/table.js';
import { action, badge, count, emptyState, pageHeader, stateBadge } from '../lib/ui.js';
import { depthColumns, listNotices, noMatches } from './queues.js';

const operations = {
  close: { done: 'Closed', effect: 'The execution refuses new messages and redrives. Its existing messages are still delivered and retried.' },
  reopen: { done: 'Reopened', effect: 'The execution accepts messages again. Purged messages are not restored.' },
  purge: { done: 'Purged', effect: 'This closes the execution and permanently deletes its ready, delayed and dead-lettered messages.', isDestructive: true },
};

function executionAction(verb, { execution }) {
  const { done, effect, isDestructive } = operations[verb];
  return action(label(verb), () => openDialog({
    title: `${label(verb)} ${execution}?`,
    content: h('p', effect),
    confirm: `${label(verb)} execution`,
    style: isDestructive ? 'destructive' : 'primary',
    submit: () => post(`/executions/${encodeURIComponent(execution)}/${verb}`).then(() => `${done} ${execution}`),
  }), { style: isDestructive ? 'danger' : 'secondary' });
}

export function executionsPage({ signal }) {
  const view = live(signal, {
    load: () => list('/executions', 'executions', 'execution', {}, signal),
    render: (executions) => [listNotices(executions), h('section.card', table({
      rows: executions.items.filter((e) => matchesFilter(e.execution)),
      key: (e) => e.execution,
      empty: executions.items.length ? noMatches() : emptyState('No executions yet', 'An execution appears when one of its routes is first used.', 'executions'),
      columns: [
        {
          name: 'Execution',
          style: 'name',
          sort: (e) => e.execution,
          cell: (e) => h('span.badges', h('a', { href: href('queues', { execution: e.execution }) }, e.execution), e.partial_reason && badge('Broker unavailable', 'bad')),
        },
        { name: 'State', sort: (e) => e.state, cell: (e) => stateBadge(e.state) },
        numberColumn('Queues', (e) => e.queues, (e) => count(e.queues)),
        ...depthColumns((e) => ({ execution: e.execution })),
        numberColumn('Size', (e) => e.bytes, (e) => h('span.muted', bytes(e.bytes))),
        { name: 'Actions', style: 'buttons', cell: (e) => [executionAction(e.state === 'open' ? 'close' : 'reopen', e), e.state !== 'deleted' && executionAction('purge', e)] },
      ],
    }))],
  });
  return [
    pageHeader({ title: 'Executions', description: 'An execution is one run of a pipeline, with its own isolated queues.' }),
    h('div.filters', nameFilter('Filter by ID', view)),
    view,
  ];
}
