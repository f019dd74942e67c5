// Shows the differences between two payloads.

import { h } from './dom.js';
import { abbreviate, plural } from './format.js';
import { decodeText, formatJSON, hexDump, isJSON } from './payload.js';

const contextLines = 3;
const maxRows = 400;
const maxLineLength = 400;
// maxCells bounds the quadratic comparison. A larger change is shown as one replaced block.
const maxCells = 1_000_000;

/** Returns how many elements two arrays or strings share at their start and, beyond that, at their end. */
function commonEnds(a, b) {
  const shortest = Math.min(a.length, b.length);
  let start = 0;
  let end = 0;
  while (start < shortest && a[start] === b[start]) start++;
  while (start + end < shortest && a.at(-1 - end) === b.at(-1 - end)) end++;
  return [start, end];
}

const row = (sign) => (text) => ({ sign, text });

/** Returns the rows that turn the lines a into the lines b, using their longest common subsequence. */
function compare(a, b) {
  if (a.length * b.length > maxCells) return [...a.map(row('-')), ...b.map(row('+'))];
  const columns = b.length + 1;
  const common = new Uint32Array((a.length + 1) * columns);
  const at = (i, j) => common[i * columns + j];
  for (let i = a.length - 1; i >= 0; i--) {
    for (let j = b.length - 1; j >= 0; j--) common[i * columns + j] = a[i] === b[j] ? at(i + 1, j + 1) + 1 : Math.max(at(i + 1, j), at(i, j + 1));
  }
  const rows = [];
  for (let i = 0, j = 0; i < a.length || j < b.length;) {
    if (a[i] === b[j]) rows.push(row(' ')(a[i++])), j++;
    else if (j === b.length || (i < a.length && at(i + 1, j) >= at(i, j + 1))) rows.push(row('-')(a[i++]));
    else rows.push(row('+')(b[j++]));
  }
  return rows;
}

/** Returns a changed line with a mark on the part that differs from the line that it pairs with. */
function markChange(text, other) {
  if (other === undefined) return abbreviate(text, maxLineLength);
  const [start, end] = commonEnds(text, other);
  const before = start > 80 ? `…${text.slice(start - 80, start)}` : text.slice(0, start);
  return [before, h('mark', abbreviate(text.slice(start, text.length - end), maxLineLength)), abbreviate(text.slice(text.length - end), 80)];
}

/** Returns the texts to compare: formatted JSON if that shows a difference, else plain text or hex dumps. */
function comparableTexts(payloads) {
  const texts = payloads.map(decodeText);
  if (texts.includes(undefined)) return payloads.map(hexDump);
  const formatted = texts.every(isJSON) && texts.map(formatJSON);
  return formatted && formatted[0] !== formatted[1] ? formatted : texts;
}

/** Returns a unified diff of two byte arrays. */
export function diffView(before, after) {
  const [a, b] = comparableTexts([before, after]).map((text) => text.split('\n'));
  const [start, end] = commonEnds(a, b);
  const rows = [...a.slice(0, start).map(row(' ')), ...compare(a.slice(start, a.length - end), b.slice(start, b.length - end)), ...a.slice(a.length - end).map(row(' '))];
  const isChange = (r) => r.sign !== ' ';
  const lines = [];
  let skipped = 0;
  const flushSkipped = () => {
    if (skipped) lines.push(h('div.skipped', plural(skipped, 'unchanged line')));
    skipped = 0;
  };
  for (const [i, { sign, text }] of rows.entries()) {
    if (lines.length >= maxRows) {
      lines.push(h('div.skipped', `${plural(rows.length - i, 'more line')} not shown`));
      break;
    }
    if (!rows.slice(Math.max(i - contextLines, 0), i + contextLines + 1).some(isChange)) {
      skipped++;
      continue;
    }
    flushSkipped();
    const partner = (offset, wanted) => (rows[i + offset]?.sign === wanted ? rows[i + offset].text : undefined);
    if (sign === '-') lines.push(h('del', '- ', markChange(text, partner(1, '+'))));
    else if (sign === '+') lines.push(h('ins', '+ ', markChange(text, partner(-1, '-'))));
    else lines.push(h('div', '  ', abbreviate(text, maxLineLength)));
  }
  flushSkipped();
  return h('div.code.diff', { tabindex: 0, role: 'group', 'aria-label': 'Changes' }, rows.some(isChange) ? lines : h('div.skipped', 'No changes'));
}
