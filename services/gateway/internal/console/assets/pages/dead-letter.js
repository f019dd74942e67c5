import { APIError, get, post, request, session } from '../lib/api.js';
import { openDialog } from '../lib/dialog.js';
import { diffView } from '../lib/diff.js';
import { h, update } from '../lib/dom.js';
import { abbreviate, executionOf, label, number, plural } from '../lib/format.js';
import { live } from '../lib/live.js';
import { blobReference, compactJSON, decodeText, formatJSON, fromBase64, headersCard, isJSON, payloadCard, toBase64 } from '../lib/payload.js';
import { href } from '../lib/route.js';
import { action, button, card, errorNotice, executionLink, facts, field, labelLinks, messageLink, notice, pageHeader, queueLink, timestamp } from '../lib/ui.js';
import { exportDeadLetters, startTask } from './dead-letter-actions.js';
import { traceLink } from './message.js';

export function deadLetterPage({ id, query, signal }) {
  const header = h('div');
  const showHeader = (letter) => update(header, pageHeader({
    title: ['Dead letter ', h('span.mono', id)],
    parent: { title: 'Dead letters', href: href('dead-letters') },
    actions: [!session.applications && h('a.button.secondary', { href: href('messages', {}, id) }, 'Timeline'), letter && letterActions(letter)],
  }));
  showHeader();
  return [header, live(signal, {
    interval: 0,
    load: () => load(id, query.queue, signal),
    render: (letter) => {
      showHeader(letter);
      return render(letter);
    },
    renderError: (error) => errorNotice(error, error.code === 'NOT_FOUND' && 'If the message was redriven or discarded, its timeline shows when and by whom.'),
  })];
}

async function load(id, queue, signal) {
  const letter = await get(`/dead-letters/${encodeURIComponent(id)}`, {}, signal);
  if (!queue || letter.queue === queue) return letter;
  // A topic message can be a dead letter of several subscribers. Only an export selects one by its queue.
  const [line] = (await (await request('GET', '/dead-letters/export', { message_ids: id, queue }, { signal })).text()).split('\n');
  if (!line) throw new APIError('NOT_FOUND', 'The message is not a dead letter of this queue.');
  return JSON.parse(line);
}

function letterActions(letter) {
  const selector = { message_ids: [letter.message_id], queue: letter.queue };
  return [
    button('Export', () => exportDeadLetters(selector), { symbol: 'download' }),
    action('Edit', () => edit(letter), { symbol: 'edit', disabled: letter.truncated || letter.skipped }),
    action('Discard', () => startTask('discard', selector), { symbol: 'trash', style: 'danger' }),
    action('Redrive', () => startTask('redrive', selector), { symbol: 'redrive', style: 'primary', disabled: letter.skipped }),
  ];
}

const render = (l) => h('div.columns.with-aside', { 'data-key': l.edits ?? 0 },
  h('div.stack',
    l.skipped && notice('warn', 'This item was skipped', 'Its execution has continued without it, so it cannot be redriven.'),
    card({ title: 'Error', actions: l.cause && h('a', { href: href('dead-letters', { cause: l.cause }) }, 'All with this cause') },
      h('pre.code.error', { tabindex: 0, role: 'group', 'aria-label': 'Error' }, l.error || label(l.reason))),
    l.stack && card({ title: 'Stack and causes' }, h('pre.code', { tabindex: 0, role: 'group', 'aria-label': 'Stack' }, l.stack)),
    payloadCard(l),
    l.edits > 0 && card({ title: 'Changes from the original', note: plural(l.edits, 'edit') }, diffView(fromBase64(l.original_payload), fromBase64(l.payload)))),
  h('div.stack',
    card({ title: 'Details' }, facts([
      ['Queue', queueLink(l.queue)],
      ['Execution', executionOf(l.queue) && executionLink(executionOf(l.queue))],
      ['Parent', l.parent_id && [l.parent_route, ' ', messageLink(l.parent_id)]],
      ['Function', l.function],
      ['Labels', l.labels && h('span.badges', labelLinks('dead-letters', l.labels))],
      ['Reason', label(l.reason)],
      ['Attempts', number(l.attempts)],
      ['Redrives', l.generation > 0 && number(l.generation)],
      ['Subscription', l.source],
      ['Group', l.group],
      ['Priority', l.priority],
      ['Published', timestamp(l.published_at)],
      ['First failure', timestamp(l.first_failure)],
      ['Last failure', timestamp(l.last_failure)],
      ['Trace', traceLink(l.trace_id, l.span_id)],
    ])),
    headersCard(l)));

/** Returns how to edit a payload as text without changing any byte that the user does not touch. */
function editorFor(data) {
  const text = decodeText(data);
  const encode = (value) => new TextEncoder().encode(value);
  // A textarea cannot hold invalid UTF-8, and replaces carriage returns.
  if (text === undefined || text.includes('\r')) {
    return { text: toBase64(data), encode: fromBase64, hint: 'The payload is binary or contains carriage returns, so it is edited as Base64.' };
  }
  if (isJSON(text) && compactJSON(text) === text) {
    return { text: formatJSON(text), encode: (value) => encode(isJSON(value) ? compactJSON(value) : value), wasJSON: true, hint: 'The indentation is only for editing and is not saved.' };
  }
  return { text, encode, wasJSON: isJSON(text) };
}

function edit(letter) {
  const current = fromBase64(letter.payload);
  const editor = editorFor(current);
  const preview = h('div.field');
  const warning = h('div.notices', { role: 'status' });
  const edited = () => {
    try {
      return editor.encode(input.value);
    } catch {
      throw new APIError('INVALID_ARGS', 'The text is not valid Base64.');
    }
  };
  const compare = () => {
    try {
      update(preview, h('span', 'Changes'), diffView(current, edited()));
      update(warning, editor.wasJSON && !isJSON(input.value) && notice('warn', 'The payload is no longer valid JSON', 'It will be saved exactly as typed.'));
    } catch (error) {
      update(warning, errorNotice(error));
    }
  };
  let timer;
  const input = h('textarea', { spellcheck: 'false', oninput: () => (clearTimeout(timer), (timer = setTimeout(compare, 150))) });
  input.value = editor.text;
  input.setSelectionRange(0, 0);
  compare();
  openDialog({
    title: 'Edit payload',
    wide: true,
    content: [
      h('p.muted', abbreviate(letter.error, 300)),
      blobReference(current) && notice('info', 'The arguments are in a blob', 'Workers ignore the fields beside `$waybill_blob`. Replace the whole payload to change the arguments.'),
      h('div.columns', field('Payload', input, [editor.hint, ' The message keeps its ID, its history and its original payload.']), preview),
      warning,
    ],
    confirm: 'Save payload',
    submit: async () => {
      await post(`/dead-letters/${letter.message_id}/edit`, { queue: letter.queue, payload: toBase64(edited()), if_edits: letter.edits ?? 0 });
      return 'Saved the payload. The message stays a dead letter until you redrive it.';
    },
  });
}
