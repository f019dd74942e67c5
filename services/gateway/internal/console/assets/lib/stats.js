// Samples the mesh's totals on every page, so that the overview has a history when it is opened.

import { get } from './api.js';
import { addSample } from './chart.js';
import { sum } from './format.js';
import { poll } from './live.js';

const storageItem = 'waybill.samples';

/** The samples of this tab. A "stats" event on window follows each attempt to add one. */
export let samples = JSON.parse(sessionStorage.getItem(storageItem)) ?? [];

/** Reports whether the last attempt produced a sample. */
export let isCurrent = false;

export function sampleStats(signal) {
  poll(signal, 2000, async () => {
    // The overview reports failures through its readiness check. Partial totals would look like a drop.
    const stats = await get('/stats', {}, signal).catch(() => undefined);
    isCurrent = Boolean(stats && !stats.missing && ['router', 'retry', 'dlq'].every((name) => stats.services.some((s) => s.service === name)));
    if (isCurrent) {
      const totals = (names, value) => Object.fromEntries(names.map((name) => [name, sum(stats.services, (s) => value(s, name))]));
      samples = addSample(samples, {
        at: Date.now(),
        gauges: totals(['ready', 'in_flight', 'delayed', 'dead'], (s, name) => s.gauges?.[`messages_${name}`]),
        counters: totals(['published', 'acknowledged', 'failed', 'dead_lettered'], (s, name) => s.counters?.[name]),
      });
      sessionStorage.setItem(storageItem, JSON.stringify(samples));
    }
    dispatchEvent(new Event('stats'));
  });
}
