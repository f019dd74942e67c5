import { get, post } from '../lib/api.js';
import { loadCauses } from '../lib/causes.js';
import { openDialog, perform } from '../lib/dialog.js';
import { h, update } from '../lib/dom.js';
import { duration, label, number } from '../lib/format.js';
import { live } from '../lib/live.js';
import { href } from '../lib/route.js';
import { table } from '../lib/table.js';
import { action, bar, card, count, emptyState, facts, field, messageLink, notice, pageHeader, stateBadge, tiles, time, timestamp, toneOf } from '../lib/ui.js';
import { describeSelector, failureLimitField, numbersOf } from './dead-letter-actions.js';

export const isActive = (task) => task.state === 'running' || task.state === 'paused';

const fractionDone = (task) => (task.state === 'completed' ? 1 : Math.min(task.done / task.total || 0, 1));

const progressBar = (task) =>
  bar(fractionDone(task), toneOf(task.state), { role: 'progressbar', 'aria-label': 'Progress', 'aria-valuenow': Math.floor(100 * fractionDone(task)) });

const doneLabels = { redrive: 'Redriven', discard: 'Discarded' };

export const taskTable = (tasks) => table({
  rows: tasks,
  key: (t) => t.id,
  empty: emptyState('No tasks yet', ['Redriving or discarding ', h('a', { href: href('dead-letters') }, 'dead letters'), ' starts a task.'], 'tasks'),
  columns: [
    {
      name: 'Task',
      style: 'main',
      cell: (t) => [
        h('a', { href: href('tasks', {}, t.id) }, `${label(t.kind)} ${t.id}`),
        h('small.clamp', describeSelector(t.selector).map(([name, value], i) => [i > 0 && ' · ', `${name}: `, value])),
      ],
    },
    { name: 'State', cell: (t) => stateBadge(t.state) },
    { name: 'Progress', cell: (t) => h('div.task-progress', `${number(t.done)} of ${number(t.total)}`, progressBar(t)) },
    { name: 'Failed again', style: 'number', cell: (t) => count(t.failed_again, 'bad') },
    { name: 'Started by', cell: (t) => t.actor },
    { name: 'Started', cell: (t) => time(t.created_at) },
  ],
});

/** Returns a live view that is repainted once the names of the causes are known. Until then, it shows their IDs. */
function liveWithCauses(signal, options) {
  const view = live(signal, options);
  loadCauses({}, signal).then(view.repaint, () => {});
  return view;
}

export const tasksPage = ({ signal }) => [
  pageHeader({ title: 'Tasks', description: 'Bulk redrives and discards. They run in the mesh and survive restarts.' }),
  liveWithCauses(signal, {
    interval: 2000,
    load: () => get('/tasks', {}, signal),
    render: ({ tasks }) => h('section.card', taskTable(tasks)),
  }),
];

export function taskPage({ id, signal }) {
  const header = h('div');
  const showHeader = (task) => update(header, pageHeader({
    title: [`${label(task?.kind ?? 'task')} `, h('span.mono', id)],
    parent: { title: 'Tasks', href: href('tasks') },
    actions: task && isActive(task) && taskActions(task),
  }));
  showHeader();
  return [header, liveWithCauses(signal, {
    interval: 1000,
    load: () => get(`/tasks/${encodeURIComponent(id)}`, {}, signal),
    render: (task) => {
      showHeader(task);
      return render(task);
    },
  })];
}

function taskActions(task) {
  const change = (verb, body) => post(`/tasks/${encodeURIComponent(task.id)}/${verb}`, body);
  const isPaused = task.state === 'paused';
  const resume = () => openDialog({
    title: isPaused ? 'Resume the task' : 'Change the rate',
    content: [
      field('Rate', h('input', { type: 'number', name: 'rate', min: 0.01, step: 'any', value: task.rate, placeholder: 'Unchanged' }), 'Messages per second'),
      task.kind === 'redrive' && failureLimitField(task.max_failed_percent),
    ],
    confirm: isPaused ? 'Resume task' : 'Apply',
    submit: (values) => change('resume', numbersOf(values)).then(() => 'The task is running'),
  });
  const cancel = () => openDialog({
    title: 'Cancel the task?',
    content: h('p', 'The remaining messages stay dead letters. Messages that were already processed are not restored.'),
    confirm: 'Cancel task',
    style: 'destructive',
    submit: () => change('cancel').then(() => 'Cancelled the task'),
  });
  return [
    isPaused ? action('Resume', resume, { symbol: 'play', style: 'primary' }) : action('Pause', () => perform(() => change('pause').then(() => 'Paused the task')), { symbol: 'pause' }),
    action('Cancel', cancel, { symbol: 'close', style: 'danger' }),
    !isPaused && action('Change rate', resume),
  ];
}

function failureNote(task) {
  if (!isActive(task)) return 'Counted after their last attempt';
  return task.max_failed_percent < 100 && `Pauses above ${task.max_failed_percent}%`;
}

function render(task) {
  const unprocessed = Math.max(task.total - task.done - (task.unconfirmed ?? 0), 0);
  const remaining = task.state === 'completed' ? 0 : unprocessed;
  const gone = task.state === 'completed' ? unprocessed - (task.refused ?? 0) : 0;
  const ids = task.selector?.message_ids;
  // The task's selector also matches dead letters that it has not touched.
  const failedAgain = task.kind === 'redrive' && href('dead-letters', { task: task.id });
  const estimate = task.state === 'running' && task.rate > 0 && `About ${duration(Math.max((1000 * remaining) / task.rate, 1000))} left`;
  return [
    h('div.notices', task.reason && notice(task.state === 'failed' ? 'bad' : 'warn', `The task is ${task.state}`, label(task.reason))),
    card({ title: 'Progress', note: `${Math.floor(100 * fractionDone(task))}%`, actions: stateBadge(task.state) }, h('div.body', progressBar(task))),
    tiles([
      { name: doneLabels[task.kind], value: number(task.done), note: `of ${number(task.total)}` },
      { name: 'Remaining', value: number(remaining), note: estimate },
      task.kind === 'redrive' && { name: 'Failed again', value: count(task.failed_again, 'bad'), note: failureNote(task), url: failedAgain },
      gone > 0 && { name: 'Already gone', value: number(gone), note: 'Removed or edited since the count' },
      task.refused > 0 && { name: 'Refused', value: count(task.refused, 'warn'), note: 'Skipped, or their unique keys are held' },
      task.unconfirmed > 0 && { name: 'Unconfirmed', value: count(task.unconfirmed, 'warn'), note: 'May have been processed' },
      { name: 'Rate', value: task.rate ? number(task.rate) : 'Unlimited', note: task.rate > 0 && 'messages per second' },
    ].filter(Boolean)),
    h('div.columns',
      card({ title: 'Selection', actions: failedAgain && h('a', { href: failedAgain }, 'Show dead letters') },
        facts([...describeSelector(task.selector), ['Limit', task.limit && number(task.limit)], ['Timeline', ids?.length === 1 && messageLink(ids[0].split('@')[0])]])),
      card({ title: 'Details' }, facts([['Started by', task.actor], ['Started', timestamp(task.created_at)], ['Updated', timestamp(task.updated_at)]]))),
  ];
}
