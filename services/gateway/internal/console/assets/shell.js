// The frame around every page: navigation, search, theme and keyboard shortcuts.

import { get, session } from './lib/api.js';
import { openDialog } from './lib/dialog.js';
import { h, update } from './lib/dom.js';
import { compact, label } from './lib/format.js';
import { icon } from './lib/icons.js';
import { currentRoute, href, navigate } from './lib/route.js';
import { isCurrent, samples } from './lib/stats.js';
import { button, facts } from './lib/ui.js';

export function shell({ links, main, signal, onLogOut }) {
  const nav = h('nav', { 'aria-label': 'Pages' });
  const drawNav = () => {
    const dead = isCurrent ? samples.at(-1).gauges.dead : 0;
    update(nav, links.map(({ path, title, symbol, group }) => [
      group && h('span.group', group),
      h('a', { href: href(path), 'aria-current': path === currentRoute().page && 'page' },
        icon(symbol), title, path === 'dead-letters' && dead > 0 && h('span.badge.bad', compact(dead))),
    ]));
  };
  const menu = button('', () => (menu.ariaExpanded = String(menu.ariaExpanded !== 'true')), { symbol: 'menu', style: 'quiet', id: 'menu', 'aria-label': 'Menu', 'aria-expanded': 'false' });
  addEventListener('stats', drawNav, { signal });
  addEventListener('hashchange', () => {
    menu.ariaExpanded = 'false';
    drawNav();
  }, { signal });
  addEventListener('keydown', shortcutHandler(links), { signal });
  drawNav();
  return h('div.shell',
    h('header.sidebar',
      button('Skip to content', () => main.focus(), { id: 'skip' }),
      h('div.brand', h('a', { href: href('') }, h('img', { src: 'console/icon.svg', alt: '' }), 'Waybill'), menu),
      h('div.drawer', findForm(), nav, account(links, onLogOut))),
    main,
    h('div', { id: 'toasts', role: 'status' }));
}

/** Reports whether an execution has this ID. Its queues may have been deleted. */
async function isExecution(id) {
  if (!/^[\w-]{1,64}$/.test(id)) return false;
  const page = await get('/executions', { prefix: id, limit: 1 }).catch(() => ({})); // the list of queues reports an outage
  return page.executions?.[0]?.execution === id;
}

/** Returns the form that opens an execution or a message by its ID, or lists the queues that match a name. */
function findForm() {
  const input = h('input', { id: 'find', type: 'search', placeholder: 'ID or queue', 'aria-label': 'Find a message, execution or queue', autocomplete: 'off' });
  const onsubmit = async (event) => {
    event.preventDefault();
    const text = input.value.trim();
    input.value = '';
    const id = text.split('.').at(-1); // a handle ends with the message ID
    if (await isExecution(text)) navigate('executions', {}, text);
    else if (/^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$/i.test(id)) navigate(session.applications ? 'dead-letters' : 'messages', {}, id);
    else navigate('queues', { q: text });
  };
  return h('form.search', { role: 'search', 'aria-label': 'Mesh', onsubmit }, icon('search'), input);
}

function account(links, onLogOut) {
  const root = document.documentElement;
  const themeName = () => `Theme: ${root.dataset.theme}`;
  const theme = button('', () => {
    root.dataset.theme = { system: 'light', light: 'dark' }[root.dataset.theme] ?? 'system';
    localStorage.setItem('waybill.theme', root.dataset.theme);
    theme.title = theme.ariaLabel = themeName();
  }, { symbol: 'theme', style: 'quiet', title: themeName(), 'aria-label': themeName() });
  const tool = (name, symbol, onclick) => button('', onclick, { symbol, style: 'quiet', title: name, 'aria-label': name });
  return h('div.account',
    h('div', h('strong', session.user ?? 'No login'), h('span.muted', { title: session.version }, session.role ? label(session.role) : 'Full access', session.applications && ` of ${session.applications.join(', ')}`)),
    theme,
    tool('Keyboard shortcuts', 'keyboard', () => showShortcuts(links)),
    session.user && tool('Log out', 'logout', onLogOut));
}

const shortcutsAreOn = () => localStorage.getItem('waybill.shortcuts') !== 'false';

function showShortcuts(links) {
  const keys = (...names) => names.map((name) => h('kbd', name));
  openDialog({
    title: 'Keyboard shortcuts',
    content: [
      h('div.shortcuts', facts([
        ['Search this page', keys('/')], ['Find an ID or queue', keys('f')], ['Next or previous row', keys('j', 'k')], ['Show this list', keys('?')],
        ...links.map(({ title, key }) => [title, keys('g', key)]),
      ])),
      h('label.checkbox', h('input', { type: 'checkbox', checked: shortcutsAreOn(), onchange: (event) => localStorage.setItem('waybill.shortcuts', event.target.checked) }), 'Enable shortcuts'),
    ],
  });
}

/** Moves the focus to the first link of the next (1) or previous (-1) table row. */
function focusRow(step) {
  const rows = [...document.querySelectorAll('main tbody tr:has(a)')];
  const current = rows.findIndex((row) => row.contains(document.activeElement));
  rows[Math.max(current + step, 0)]?.querySelector('a').focus();
}

function shortcutHandler(links) {
  const focus = (id) => document.getElementById(id) ?? document.getElementById('find');
  const commands = {
    '/': () => focus('search').focus(),
    f: () => focus('find').focus(),
    j: () => focusRow(1),
    k: () => focusRow(-1),
    '?': () => showShortcuts(links),
  };
  let previous;
  return (event) => {
    const isTyping = event.target.matches('input:not([type=checkbox]), textarea, select');
    if (isTyping || event.ctrlKey || event.metaKey || event.altKey || document.querySelector('dialog[open]') || !shortcutsAreOn()) return;
    const link = previous === 'g' && links.find(({ key }) => key === event.key);
    const command = link ? () => navigate(link.path) : commands[event.key];
    previous = event.key;
    if (!command) return;
    event.preventDefault();
    command();
  };
}
