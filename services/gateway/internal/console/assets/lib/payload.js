// Displays payloads, which are untrusted bytes of any size and encoding.

import { download, h, update } from './dom.js';
import { abbreviate, bytes } from './format.js';
import { badge, button, card, emptyState, facts } from './ui.js';

// previewSize limits what is displayed, because laying out a megabyte of text blocks the page.
const previewSize = 64 * 1024;
const maxIndent = 32;

export function fromBase64(text = '') {
  const binary = atob(text ?? '');
  const data = new Uint8Array(binary.length);
  for (let i = 0; i < data.length; i++) data[i] = binary.charCodeAt(i);
  return data;
}

export function toBase64(data) {
  let binary = '';
  for (let i = 0; i < data.length; i += 8192) binary += String.fromCharCode(...data.subarray(i, i + 8192));
  return btoa(binary);
}

/** Returns the text that data encodes, or undefined if it is not valid UTF-8. */
export function decodeText(data) {
  try {
    return new TextDecoder('utf-8', { fatal: true, ignoreBOM: true }).decode(data);
  } catch {
    return undefined;
  }
}

export function isJSON(text) {
  try {
    JSON.parse(text);
    return true;
  } catch {
    return false;
  }
}

// JSON is formatted token by token, because parsing it would round large numbers and drop duplicate keys.
const jsonTokens = (text) => text.match(/"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\],:]|[^\s{}[\],:"]+/g);

export const compactJSON = (text) => jsonTokens(text).join('');

/** Returns the tokens of valid JSON with indentation between them. Each token is passed through wrap. */
function indentTokens(text, wrap) {
  let depth = 0;
  const newline = () => `\n${'  '.repeat(Math.min(depth, maxIndent))}`;
  const opens = (token) => token === '{' || token === '[';
  const closes = (token) => token === '}' || token === ']';
  return jsonTokens(text).map((token, i, all) => {
    if (opens(token) && !closes(all[i + 1])) return depth++, token + newline();
    if (closes(token) && !opens(all[i - 1])) return depth--, newline() + token;
    if (token === ',') return token + newline();
    if (token === ':') return ': ';
    return opens(token) || closes(token) ? token : wrap(token, all[i + 1] === ':');
  });
}

export const formatJSON = (text) => indentTokens(text, (token) => token).join('');

const highlightJSON = (text) =>
  indentTokens(text, (token, isKey) => h(isKey ? 'span.json-key' : token.startsWith('"') ? 'span.json-string' : 'span.json-literal', token));

export function hexDump(data) {
  const lines = [];
  for (let offset = 0; offset < data.length; offset += 16) {
    const row = [...data.subarray(offset, offset + 16)];
    const hex = row.map((b) => b.toString(16).padStart(2, '0')).join(' ');
    const text = row.map((b) => (b >= 0x20 && b < 0x7f ? String.fromCharCode(b) : '.')).join('');
    lines.push(`${offset.toString(16).padStart(8, '0')}  ${hex.padEnd(47)}  ${text}`);
  }
  return lines.join('\n');
}

/** Returns the `sha256` and `size` of the blob to which a payload refers, or undefined if it is no reference. */
export function blobReference(data) {
  const match = new TextDecoder().decode(data.subarray(0, 128)).match(/^\{"\$waybill_blob":\{"sha256":"([0-9a-f]{64})","size":(\d+)\}/);
  return match ? { sha256: match[1], size: Number(match[2]) } : undefined;
}

/** Returns one line that summarizes a payload. */
export function payloadSummary(base64) {
  const data = fromBase64(base64?.slice(0, 400));
  const blob = blobReference(data);
  if (blob) return `Blob ${blob.sha256.slice(0, 12)}… (${bytes(blob.size)})`;
  return abbreviate(new TextDecoder().decode(data).replace(/\s+/g, ' '), 200);
}

/** Returns a card that shows the payload or the result of a message as JSON, text or a hex dump. */
export function payloadCard({ message_id: id, payload, size_bytes: fullSize, truncated }, title = 'Payload') {
  const data = fromBase64(payload);
  const size = fullSize ?? data.length;
  if (data.length === 0) return card({ title }, emptyState('The payload is empty', '', 'info'));
  const text = decodeText(data);
  const preview = data.subarray(0, previewSize);
  const blob = blobReference(data);
  const views = {
    ...(data.length <= previewSize && isJSON(text) && { JSON: () => highlightJSON(text) }),
    Text: () => new TextDecoder().decode(preview),
    Hex: () => hexDump(preview),
  };
  const show = (element, name) => update(element,
    h('header', h('h2', title), blob && badge('Blob reference', 'info'), h('span.muted', bytes(size), text === undefined && ', not valid UTF-8'),
      h('div.actions',
        h('div.segments', { role: 'group', 'aria-label': `${title} format` }, Object.keys(views).map((view) =>
          h('button', { type: 'button', 'aria-pressed': String(view === name), onclick: (event) => show(event.currentTarget.closest('section'), view) }, view))),
        button('', () => download(`${id}.bin`, data), { symbol: 'download', 'aria-label': `Download ${title.toLowerCase()}`, title: 'Download' }))),
    h('pre.code', { 'data-key': name, class: name === 'Hex' && 'hex', tabindex: 0, role: 'group', 'aria-label': title }, views[name]()),
    blob && h('footer.muted', `The value has ${bytes(blob.size)} and is stored under its SHA-256 in the application's blob store. Any other fields are copies.`),
    preview.length < size && h('footer.muted', `Showing the first ${bytes(preview.length)} of ${bytes(size)}. `,
      truncated ? `The download has the first ${bytes(data.length)}.` : 'The download has the whole payload.'));
  const element = h('section.card');
  show(element, text === undefined ? 'Hex' : Object.keys(views)[0]);
  return element;
}

/** Returns a card with a message's headers. Values that are not valid UTF-8 appear with \x escapes. */
export function headersCard({ headers, headers_base64: exact }) {
  const escape = (base64) => atob(base64).replace(/[^\x20-\x7e]/g, (c) => `\\x${c.charCodeAt(0).toString(16).padStart(2, '0')}`);
  const pairs = Object.entries(headers ?? {}).flatMap(([name, values]) =>
    (exact && Object.hasOwn(exact, name) ? exact[name].map(escape) : values).map((value) => [name, h('span.mono', value)]));
  return pairs.length > 0 && card({ title: 'Headers' }, facts(pairs));
}
