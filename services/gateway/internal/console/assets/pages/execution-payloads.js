// The input and the result of an execution.

import { get } from '../lib/api.js';
import { openDialog } from '../lib/dialog.js';
import { h } from '../lib/dom.js';
import { plural } from '../lib/format.js';
import { payloadCard, payloadSummary } from '../lib/payload.js';
import { table } from '../lib/table.js';
import { badge, button, card, emptyState, errorNotice } from '../lib/ui.js';

const maxInputs = 10;

/**
 * Returns an `element`, and a function `load` that fills it for a status. The payloads can be large, so they are
 * requested again only when the execution succeeds, or after an error.
 */
export function payloadsView(signal) {
  const element = h('div.columns.payloads');
  let shownVersion;
  const load = async (e) => {
    const hasSucceeded = e.state === 'succeeded';
    const version = `${e.started_at} ${hasSucceeded}`;
    if (version === shownVersion) return;
    const read = (include) => get(`/executions/${encodeURIComponent(e.execution)}/status`, { include }, signal);
    const cards = [];
    try {
      const start = e.can_rerun ? await read('input_base64') : undefined;
      if (start) cards.push(inputCard(start));
      if (hasSucceeded && (start || (e.final_route && e.kept_until))) cards.push(resultCard(await read('result')));
      shownVersion = version;
    } catch (error) {
      if (signal.aborted) throw error;
      cards.push(errorNotice(error, 'The input or the result could not be loaded.'));
    }
    element.replaceChildren(...cards);
  };
  return { element, load };
}

function inputCard({ execution, input = [], final }) {
  const show = (m) => () => openDialog({
    title: `Input of ${m.route}`,
    wide: true,
    content: payloadCard({ message_id: `${execution}-input`, payload: m.data_base64 }),
  });
  return card({ title: 'Input', note: plural(input.length, 'message') },
    table({
      rows: [...input.slice(0, maxInputs), final].filter(Boolean),
      key: (m) => m.route,
      empty: emptyState('No input', 'This execution was started without messages.', 'info'),
      columns: [
        { name: 'Route', cell: (m) => [m.route, m === final && [' ', badge('Final stage')]] },
        { name: 'Payload', style: 'main', cell: (m) => (m.data_base64 ? h('span.mono.clamp', payloadSummary(m.data_base64)) : h('span.muted', 'Empty')) },
        { name: 'Actions', style: 'buttons', cell: (m) => m.data_base64 && button('Show', show(m)) },
      ],
    }),
    input.length > maxInputs && h('footer.muted', h('span', `Showing the first ${maxInputs}. `, h('code', 'waybill execution input'), ' prints all of them.')));
}

function resultCard({ execution, result, skipped }) {
  const title = skipped > 0 ? 'Partial result' : 'Result';
  if (result) return payloadCard({ message_id: `${execution}-result`, payload: result }, title);
  return card({ title }, emptyState('No result', 'The result is the output of the final stage, or of the only input message.', 'info'));
}
