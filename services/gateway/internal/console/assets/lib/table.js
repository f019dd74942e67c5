import { h } from './dom.js';
import { number } from './format.js';
import { currentRoute, replaceQuery, setQuery } from './route.js';
import { icon } from './icons.js';

// maxRows keeps refreshes fast on a mesh with thousands of queues.
const maxRows = 250;

/**
 * Returns a table, or `empty` if there are no rows. On a narrow screen, each row becomes a block.
 *
 * A column has a `name` and a function `cell`. Its optional `style` is a class: number, main (takes all
 * spare width), name (takes a third), minor (hidden on phones), check or buttons. A column with a function
 * `sort` can be chosen with the query parameter `sort`; numbers sort in descending order.
 */
export function table({ rows, columns, key, empty, selected }) {
  if (!rows?.length) return empty;
  columns = columns.filter(Boolean);
  const sorted = columns.find((c) => c.sort && c.name === currentRoute().query.sort);
  if (sorted) {
    rows = rows.toSorted((a, b) => (sorted.style === 'number' ? sorted.sort(b) - sorted.sort(a) : sorted.sort(a).localeCompare(sorted.sort(b))));
  }
  const heading = (c) => h('th', { scope: 'col', class: c.style, 'aria-sort': c === sorted && (c.style === 'number' ? 'descending' : 'ascending') },
    c.sort ? h('button', { type: 'button', id: `sort-${c.name.replaceAll(' ', '-')}`, onclick: () => setQuery({ sort: c === sorted ? '' : c.name }) }, c.name) : h('span', c.name));
  const row = (item) => h('tr', { 'data-key': key(item), class: selected?.(item) && 'selected' },
    columns.map((c) => h('td', { class: c.style, 'data-label': c.name }, c.cell(item))));
  return [
    h('div.table', h('table', h('thead', h('tr', columns.map(heading))), h('tbody', rows.slice(0, maxRows).map(row)))),
    rows.length > maxRows && h('footer.muted', `Showing ${maxRows} of ${number(rows.length)} rows. Filter or sort to see others.`),
  ];
}

/** Returns a sortable column of numbers. */
export const numberColumn = (name, value, cell) => ({ name, style: 'number', sort: (item) => value(item) ?? 0, cell });

/** Returns a search box that keeps its text in the query parameter q, and repaints a live view. */
export function nameFilter(name, view) {
  const oninput = (event) => {
    replaceQuery({ q: event.target.value });
    view.repaint();
  };
  return h('div.search', icon('search'), h('input', { type: 'search', id: 'search', 'aria-label': name, placeholder: name, value: currentRoute().query.q, oninput }));
}

/** Reports whether one of the names contains the text of the nameFilter. */
export function matchesFilter(...names) {
  const text = (currentRoute().query.q ?? '').toLowerCase();
  return names.some((name) => name?.toLowerCase().includes(text));
}
