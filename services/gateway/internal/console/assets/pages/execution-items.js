// The awaited signals, the failed items and the waiting joins of an execution.

import { APIError, post } from '../lib/api.js';
import { openCountedDialog } from '../lib/counted.js';
import { openDialog } from '../lib/dialog.js';
import { h } from '../lib/dom.js';
import { label, number, plural } from '../lib/format.js';
import { isJSON } from '../lib/payload.js';
import { href } from '../lib/route.js';
import { table } from '../lib/table.js';
import { action, badge, card, count, field, messageLink, time } from '../lib/ui.js';
import { startTask } from './dead-letter-actions.js';
import { hasExpired } from './executions.js';

const maxItems = 20; // protocol.MaxStatusItems

const stageName = (item) => h('span.badges', item.route, item.final && badge('Final stage'));
const canSkip = (item) => !item.skipped && !item.final;
const canRedrive = (item) => !item.skipped && item.kind === 'dead';

/** Opens the dialog that sends a signal. A signal that no message awaits yet is kept. A repetition changes nothing. */
export function signalDialog({ execution }, awaited = '') {
  openDialog({
    title: `Send a signal to ${execution}`,
    content: [
      field('Name', h('input', { name: 'name', value: awaited, required: true, autocomplete: 'off', spellcheck: 'false' })),
      field('Value', h('textarea.short', { name: 'value', required: true, spellcheck: 'false' }, 'true'), 'Any JSON except null.'),
      field('Id', h('input', { name: 'id', autocomplete: 'off', spellcheck: 'false' }), 'Optional. A further signal with the same name needs its own id.'),
      h('label.checkbox', h('input', { type: 'checkbox', name: 'replace' }), 'Replace the value of a signal whose message has failed'),
    ],
    confirm: 'Send signal',
    submit: async ({ name, value, id, replace }) => {
      // The value is passed as text, because parsing it would round large numbers.
      if (!isJSON(value)) throw new APIError('INVALID_ARGS', 'The value is not valid JSON. Put a string in double quotes.');
      const fields = JSON.stringify({ name, id: id || undefined, replace: replace ? true : undefined });
      const status = await post(`/executions/${encodeURIComponent(execution)}/signal`, `${fields.slice(0, -1)},"value":${value}}`);
      if (status.duplicate) return `${execution} already had the signal ${name}, so nothing changed`;
      return `${replace ? 'Replaced' : 'Sent'} the signal ${name}`;
    },
  });
}

export const stateCard = (e) => 'state_value' in e && card({ title: 'State', note: 'The value that its handlers have last set.' },
  h('pre.code', { tabindex: 0, role: 'group', 'aria-label': 'State' }, JSON.stringify(e.state_value, null, 2)));

export const progressCard = (e) => e.progress && card({ title: 'Progress', note: 'What the running handlers have last reported.' }, table({
  rows: e.progress,
  key: (p) => p.message_id,
  columns: [
    { name: 'Stage', style: 'name', cell: (p) => p.route },
    { name: 'Message', cell: (p) => messageLink(p.message_id) },
    { name: 'Progress', style: 'main', cell: (p) => h('span.mono.clamp', JSON.stringify(p.value)) },
  ],
}));

export function signalsCard(e) {
  if (!e.signals) return null;
  const note = e.signals.length < maxItems ? 'Each holds a message until it arrives or times out.' : `Only ${maxItems} waiting messages are shown.`;
  return card({ title: 'Awaited signals', note }, table({
    rows: e.signals,
    key: (s) => `${s.name} ${s.route} ${s.deadline}`,
    columns: [
      { name: 'Signal', style: 'name', cell: (s) => h('span.mono', s.name) },
      { name: 'Releases', style: 'main', cell: (s) => s.route },
      { name: 'Timeout', cell: (s) => (s.deadline ? time(s.deadline) : h('span.muted', 'None')) },
      { name: 'Actions', style: 'buttons', cell: (s) => action('Send', () => signalDialog(e, s.name), { style: 'primary' }) },
    ],
  }));
}

export function untakenSignalsCard(e) {
  if (!e.untaken_signals) return null;
  return card({ title: 'Signals not taken', note: 'No wait has taken them. Check their names.' }, table({
    rows: Object.entries(e.untaken_signals),
    key: ([name]) => name,
    columns: [
      { name: 'Signal', style: 'main', cell: ([name]) => h('span.mono', name) },
      { name: 'Count', style: 'number', cell: ([, n]) => count(n) },
    ],
  }));
}

/** Opens the dialog that skips one failed item or, without an id, all of them. */
function skip({ execution }, id) {
  const path = `/executions/${encodeURIComponent(execution)}/skip`;
  const effect = h('p', 'The execution continues with partial data. A skip is final: the dead letter stays readable, but cannot be redriven.');
  const report = (status) => `${execution} has ${plural(status.skipped ?? 0, 'skipped item')}`;
  const style = 'destructive';
  if (id) {
    openDialog({ title: 'Skip this item?', content: [h('p.mono', id), effect], confirm: 'Skip item', style, submit: () => post(path, { message_ids: [id] }).then(report) });
  } else {
    openCountedDialog({ title: `Skip the failed items of ${execution}?`, content: effect, verb: 'Skip', noun: 'item', style, path, request: () => ({ all: true }), countOf: (status) => status.skippable ?? 0, report });
  }
}

function itemLink({ message_id: id, kind }) {
  if (!id) return h('span.muted', 'Unknown');
  return messageLink(id, kind === 'dead' ? href('dead-letters', {}, id) : undefined);
}

export function failuresCard(e) {
  const { execution, failures } = e;
  if (!failures) return null;
  const itemActions = (item) => item.message_id && [
    canSkip(item) && action('Skip', () => skip(e, item.message_id)),
    canRedrive(item) && e.dead > 0 && action('Redrive', () => startTask('redrive', { execution, message_ids: [item.message_id] })),
  ];
  const hasOnlyFinalFailure = e.failed === 1 && failures.some((item) => item.final);
  const finalRemedy = e.abandoned ? 'rerun in a new execution' : 'redrive';
  const remedy = e.failed > 0 && !e.dead ? 'skip' : 'redrive or skip';
  const canResume = e.failed > 0 && !hasExpired(e);
  const next = hasExpired(e) ? 'failed' : `to ${hasOnlyFinalFailure ? finalRemedy : remedy}`;
  const header = {
    title: 'Failed items',
    note: `${number(e.failed)} ${next} · ${number(e.skipped)} skipped`,
    actions: canResume && [
      failures.some(canSkip) && action('Skip all', () => skip(e), { style: 'danger' }),
      failures.some(canRedrive) && e.dead > 0 && action('Redrive all', () => startTask('redrive', { execution }), { symbol: 'redrive', style: 'primary' }),
    ],
  };
  return card(header,
    table({
      rows: failures,
      key: (item) => item.message_id,
      columns: [
        { name: 'Message', cell: itemLink },
        { name: 'Route', cell: stageName },
        { name: 'State', cell: (item) => [badge(label(item.kind), item.skipped ? 'neutral' : 'bad'), item.skipped && [' ', badge('Skipped', 'warn')]] },
        { name: 'Error', style: 'main', cell: (item) => item.error && h('span.clamp', item.error) },
        canResume && { name: 'Actions', style: 'buttons', cell: itemActions },
      ],
    }),
    failures.length >= maxItems && h('footer', h('a', { href: href('dead-letters', { execution }) }, `Only ${maxItems} items are shown. List all dead letters`)));
}

const missingMembers = (join, signals = []) => h('span.badges',
  !join.pending && !join.failed && signals.some((s) => s.route === join.route) && h('span.fact', 'A signal'),
  Object.entries(join.pending ?? {}).map(([route, n]) => h('span.fact', `${number(n)} in ${route}`)),
  join.failed > 0 && badge(plural(join.failed, 'failed item'), 'bad'));

export function joinsCard({ joins, signals }) {
  if (!joins) return null;
  const note = joins.length < maxItems ? 'Each runs when its members have finished or are skipped.' : `Only ${maxItems} joins are shown, first those with failed items.`;
  return card({ title: 'Waiting joins', note }, table({
    rows: joins,
    key: (join) => join.message_id,
    columns: [
      { name: 'Route', style: 'name', cell: (join) => [stageName(join), join.message_id && h('small.mono', join.message_id)] },
      { name: 'Waits for', style: 'main', cell: (join) => missingMembers(join, signals) },
      { name: 'Results', style: 'number', cell: (join) => count(join.results) },
      { name: 'Skipped', style: 'number', cell: (join) => count(join.skipped, 'warn') },
    ],
  }));
}
