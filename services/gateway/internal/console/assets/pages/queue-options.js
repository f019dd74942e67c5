import { get } from '../lib/api.js';
import { h } from '../lib/dom.js';
import { exactDuration } from '../lib/format.js';
import { live } from '../lib/live.js';
import { table } from '../lib/table.js';
import { badge, card, notice } from '../lib/ui.js';

const sourceTones = { definition: 'warn', subscriber: 'warn', declaration: 'info' };

/** Returns the options of a queue that are in effect or declared, with their sources. */
export function optionsCard(queue, signal) {
  const load = () => get('/queues/options', { queue }, signal).catch((error) => {
    if (error.code !== 'NOT_FOUND') throw error; // a removed named queue keeps its dead letters
    return {};
  });
  return live(signal, { load, render, interval: 5000, quiet: true });
}

const render = ({ options, application, worker, pending }) => options && [
  pending && notice('warn', 'A declared change is not in effect yet', pending),
  card({ title: 'Options', note: application && `Application ${application}, declared by ${worker ?? 'a producer'}` }, table({
    rows: Object.entries(options).map(([name, o]) => ({ name, ...o })).filter((o) => o.value !== null || o.pending || o.source !== 'default'),
    key: (o) => o.name,
    columns: [
      { name: 'Option', cell: (o) => h('span.mono', o.name) },
      { name: 'Value', cell: (o) => formatValue(o.name, o.value) },
      { name: 'Source', cell: (o) => badge(o.source, sourceTones[o.source]) },
      application && { name: 'Declared', cell: (o) => h('span.badges', formatValue(o.name, o.declared), o.pending && badge('pending', 'warn')) },
    ],
  })),
];

function formatValue(name, value) {
  if (value === undefined || value === null) return '–';
  return name.endsWith('_ms') ? exactDuration(value) : String(value);
}
