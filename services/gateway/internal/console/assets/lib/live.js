import { h, update } from './dom.js';
import { clockTime } from './format.js';
import { errorNotice } from './ui.js';

/** Reloads every live view now, as after a change to the mesh. */
export const refresh = () => dispatchEvent(new Event('refresh'));

/**
 * Calls step until signal aborts: every `interval` ms, or only on refresh() if the interval is 0. It
 * pauses while the tab is hidden, and slows down if the mesh responds slowly. An event `reload` on the
 * optional target is like refresh() for this loop only.
 */
export async function poll(signal, interval, step, target) {
  let wake, requested;
  const request = () => {
    requested = true;
    wake?.();
  };
  addEventListener('refresh', request, { signal });
  target?.addEventListener('reload', request, { signal });
  document.addEventListener('visibilitychange', () => interval && !document.hidden && request(), { signal });
  signal.addEventListener('abort', request);
  while (!signal.aborted) {
    requested = false;
    const start = performance.now();
    await step();
    if (requested) continue;
    let timer;
    await new Promise((resolve) => {
      wake = resolve;
      if (interval) timer = setTimeout(() => document.hidden || resolve(), Math.max(interval, 3 * (performance.now() - start)));
    });
    clearTimeout(timer);
  }
}

/**
 * Returns an element that shows render(await load()) and keeps it current. If a later load fails, the
 * last data stays visible below the error. A quiet view shows nothing until it has loaded. The element's
 * repaint method renders without loading, and its reloadIf method loads again if a test of the data is true.
 */
export function live(signal, { load, render, interval = 3000, renderError = errorNotice, quiet }) {
  const problem = h('div.notices');
  const content = h('div.stack', !quiet && h('div.loading', { role: 'status' }, 'Loading…'));
  const view = h('div.stack', { 'aria-busy': 'true' }, problem, content);
  let data, loadedAt;
  view.repaint = () => loadedAt && update(content, render(data));
  view.reloadIf = (isStale) => loadedAt && isStale(data) && view.dispatchEvent(new Event('reload'));
  poll(signal, interval, async () => {
    try {
      data = await load();
      loadedAt = Date.now();
      view.repaint();
      update(problem);
    } catch (error) {
      if (signal.aborted) return;
      if (error.code === 'NOT_FOUND' || error.code === 'UNSUPPORTED') loadedAt = undefined;
      if (!loadedAt) update(content);
      update(problem, renderError(error, loadedAt && `The data below is from ${clockTime(loadedAt)}.`));
    }
    view.removeAttribute('aria-busy');
  }, view);
  return view;
}

/**
 * Returns a function that takes a count, which the page shows elsewhere, and reloads a live list that disagrees with
 * it. A full page keeps its rows in place while the count is higher. describe returns, for the list's data, the number
 * of `rows`, whether there are `more`, and `isPart` if the count also covers rows that the list omits or has passed.
 */
export function followCount(view, describe) {
  let previous;
  return (count) => view.reloadIf((data) => {
    const { rows, more, isPart } = describe(data);
    const hasChanged = isPart ? count !== previous : count !== rows;
    previous = count;
    return hasChanged && !(more && count > rows);
  });
}
