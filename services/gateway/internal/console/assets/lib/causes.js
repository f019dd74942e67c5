// Loads and displays the causes of dead letters. It remembers their patterns, because a task has only the
// ID of its cause, and the mesh forgets the pattern when the last such dead letter is gone.

import { get } from './api.js';
import { h } from './dom.js';
import { label } from './format.js';

const storageItem = 'waybill.causes';
const maxRemembered = 500;

const patterns = new Map(JSON.parse(sessionStorage.getItem(storageItem)));

export async function loadCauses(query, signal) {
  const reply = await get('/dead-letters/causes', query, signal);
  reply.causes ??= [];
  for (const { id, pattern, reason, function: name } of reply.causes) patterns.set(id, (name ? `[${name}] ` : '') + (pattern || label(reason)));
  sessionStorage.setItem(storageItem, JSON.stringify([...patterns].slice(-maxRemembered)));
  return reply;
}

/** Returns the pattern of a cause with a mark for each variable part, or its ID if it was never loaded. */
export const causeName = (id) =>
  (patterns.get(id) ?? id).split('<*>').map((part, i) => [i > 0 && h('span.placeholder', { title: 'Varies between messages' }, '…'), part]);
