// The dialogs that redrive, discard and export dead letters.

import { APIError, get, post, request } from '../lib/api.js';
import { causeName } from '../lib/causes.js';
import { openDialog, perform, toast } from '../lib/dialog.js';
import { download, h, update } from '../lib/dom.js';
import { duration, executionOf, label, plural, queueName } from '../lib/format.js';
import { isJSON } from '../lib/payload.js';
import { navigate } from '../lib/route.js';
import { errorNotice, facts, field, notice } from '../lib/ui.js';

/** Returns a selector as [name, value] pairs. */
export function describeSelector({ message_ids: ids, queue, topic, execution, cause, error, search, label: pair, labels = {}, task, since, until, filter, applications } = {}) {
  const pairs = [
    ['Messages', ids && (ids.length === 1 ? ids[0] : `${ids.length} selected`)],
    ['Cause', cause && causeName(cause)], ['Queue', queue && queueName(queue)], ['Topic', topic], ['Execution', execution], ['Applications', applications?.join(', ')],
    ['Error contains', error], ['Payload contains', search], ['Failed again after task', task], ['Failed since', since], ['Failed before', until],
    ['Labels', pair ?? Object.entries(labels).map((entry) => entry.join('=')).join(', ')],
    ['Filter', filter && (typeof filter === 'string' ? filter : JSON.stringify(filter))],
  ].filter(([, value]) => value);
  return pairs.length ? pairs : [['Selection', 'All dead letters']];
}

/** Returns the body of a request that starts a task. */
function taskRequest(kind, { filter, label: pair, ...selector }, settings) {
  const [name, ...value] = pair?.split('=') ?? [];
  if (pair) selector.labels = { [name]: value.join('=') };
  // The filter is passed as text, because parsing it would round large numbers.
  if (filter && !isJSON(filter)) throw new APIError('INVALID_ARGS', 'The filter is not valid JSON.');
  const fields = [...Object.entries(selector).map(([key, wanted]) => `"${key}":${JSON.stringify(wanted)}`), ...(filter ? [`"filter":${filter}`] : [])];
  return `{${fields.length ? `"selector":{${fields}}` : '"all":true'},${JSON.stringify({ kind, ...settings }).slice(1)}`;
}

/** Returns a warning if an execution may wait for one of the selected dead letters. It examines only one page. */
async function skipWarning(selector, signal) {
  if (selector.topic || selector.queue && !executionOf(selector.queue)) return null;
  // An unavailable search must not prevent the discard.
  const page = await get('/dead-letters/search', { ...selector, limit: 100 }, signal).catch(() => null);
  const mayWait = !page || page.next || page.dead_letters?.some((l) => executionOf(l.queue) && !l.skipped);
  return mayWait && notice('warn', 'Discarding does not skip an item',
    "An execution whose dead letter is discarded cannot succeed until you skip that item on the execution's page. " +
    'A skip is refused for a final stage.');
}

/** Opens the dialog that counts the selected dead letters and then starts a redrive or discard task. */
export async function startTask(kind, selector, onStarted) {
  const isRedrive = kind === 'redrive';
  const summary = h('div', { role: 'status' }, notice('neutral', 'Counting the matching dead letters…'));
  const warning = h('div.notices');
  let matching, snapshot;
  const describe = () => {
    if (matching === undefined) return;
    const affected = Math.min(matching, Number(limit.value) || Infinity);
    const estimate = rate.value > 0 && `At this rate, the task takes about ${duration(Math.max((1000 * affected) / rate.value, 1000))}.`;
    update(summary, notice(isRedrive ? 'info' : 'warn', `${plural(matching, 'dead letter')} ${matching === 1 ? 'matches' : 'match'}`,
      isRedrive ? 'Redriven messages return to their queues with their attempts reset.' : 'Discarded messages are deleted permanently. Export them first to keep a copy.', estimate));
    update(confirmButton, `${label(kind)} ${plural(affected, 'message')}`);
    confirmButton.disabled = matching === 0;
  };
  const limit = h('input', { type: 'number', name: 'limit', min: 1, placeholder: 'All', oninput: describe });
  const rate = h('input', { type: 'number', name: 'rate', min: 0.01, step: 'any', placeholder: 'Unlimited', oninput: describe });
  const { dialog, confirmButton } = openDialog({
    title: `${label(kind)} dead letters`,
    content: [
      facts(describeSelector(selector)),
      selector.message_ids?.length !== 1 && [
        h('div.pair', field('Limit', limit, 'Maximum number of messages'), field('Rate', rate, 'Messages per second')),
        isRedrive && failureLimitField(20),
      ],
      summary,
      warning,
    ],
    confirm: label(kind),
    style: isRedrive ? 'primary' : 'destructive',
    submit: async (values) => {
      const task = await post('/tasks', taskRequest(kind, selector, { ...numbersOf(values), snapshot }));
      onStarted?.();
      navigate('tasks', {}, task.id);
    },
  });
  confirmButton.disabled = true;
  const closed = new AbortController();
  dialog.addEventListener('close', () => closed.abort());
  try {
    const dryRun = await post('/tasks', taskRequest(kind, selector, { dry_run: true }), closed.signal);
    const excluded = dryRun.refused > 0 && notice('warn', `${plural(dryRun.refused, 'skipped item')} cannot be redriven`, 'The count excludes skipped items.');
    update(warning, isRedrive ? excluded : await skipWarning(selector, closed.signal));
    matching = dryRun.total;
    // The task must not affect dead letters that arrive while the dialog is open. A mesh below format level 7 has no snapshots.
    snapshot = dryRun.snapshot;
    if (!snapshot && !selector.message_ids) selector = { until: dryRun.created_at, ...selector };
    describe();
  } catch (error) {
    if (dialog.open) update(summary, errorNotice(error));
  }
}

export const failureLimitField = (value) =>
  field('Failure limit', h('input', { type: 'number', name: 'max_failed_percent', min: 1, max: 100, value }), 'The task pauses if more than this percentage fails again. 100 never pauses.');

/** Converts a form's values to numbers and omits the empty ones. */
export const numbersOf = (values) => Object.fromEntries(Object.entries(values).filter(([, value]) => value).map(([name, value]) => [name, Number(value)]));

export function exportDeadLetters(selector) {
  toast(notice('info', 'Exporting…', 'The download starts when the export is complete.'));
  perform(async () => {
    const response = await request('GET', '/dead-letters/export', selector);
    const content = await response.blob().catch(() => {
      throw new APIError('UNAVAILABLE', 'The export was interrupted, so no file was saved. Try again, or use waybill dlq export.');
    });
    download('dead-letters.jsonl', content);
    return 'Exported to dead-letters.jsonl';
  });
}
