// Time series charts. A sample is {at, gauges, counters} or {at, histograms}, with `at` in Unix milliseconds.

import { h, update } from './dom.js';
import { clockTime, compact, sum } from './format.js';

const minSpan = 30_000;
const maxSpan = 15 * 60_000;
// Samples that are further apart are not connected, because the page was hidden or the mesh unavailable.
const maxGap = 20_000;
// Rates are averaged over this time, because messages often arrive in bursts.
const rateWindow = 6000;
// Percentiles cover the deliveries of this time.
const percentileWindow = 30_000;
const width = 600;
const height = 160;

/** Returns the samples of the last 15 minutes, followed by a new one. */
export const addSample = (samples, sample) => [...samples.filter((s) => s.at > sample.at - maxSpan), sample];

/** Returns a counter's increase per second at sample i, or undefined if that is unknown. */
export function rate(samples, name, i = samples.length - 1) {
  let first = i;
  while (first > 0 && samples[i].at - samples[first].at < rateWindow && samples[first].at - samples[first - 1].at < maxGap) first--;
  if (first === i) return undefined;
  const increase = (samples[i].counters[name] ?? 0) - (samples[first].counters[name] ?? 0);
  return increase < 0 ? undefined : (1000 * increase) / (samples[i].at - samples[first].at); // deleting a queue lowers the totals
}

const gauge = (samples, name, i) => samples[i].gauges[name] ?? 0;

/** Returns the throughput and backlog charts. Their `show` method draws a list of samples. */
export const trafficCharts = () => chartRow([
  chart('Throughput', 'messages per second', rate, [['published', 'Published'], ['acknowledged', 'Acknowledged'], ['failed', 'Failed'], ['dead_lettered', 'Dead-lettered']]),
  chart('Backlog', 'messages', gauge, [['ready', 'Ready'], ['in_flight', 'In flight'], ['delayed', 'Delayed']]),
]);

const chartRow = (charts) => Object.assign(h('div.columns', charts), { show: (samples) => charts.forEach((c) => c.show(samples)) });

/**
 * Returns a percentile in milliseconds of the durations that a histogram has gained before sample i, or undefined if
 * there are none. It interpolates within a bucket, as Prometheus does.
 */
export function percentile(samples, histogram, percent, i) {
  let first = i;
  while (first > 0 && samples[i].at - samples[first].at < percentileWindow && samples[first].at - samples[first - 1].at < maxGap) first--;
  const { [histogram]: totals, bounds_ms: bounds } = samples[i].histograms;
  const counts = totals.map((n, bucket) => n - samples[first].histograms[histogram][bucket]);
  let rank = (sum(counts, (n) => n) * percent) / 100;
  if (rank === 0 || counts.some((n) => n < 0)) return undefined; // a restarted router counts from zero
  let bucket = 0;
  for (; bucket < bounds.length && rank > counts[bucket]; bucket++) rank -= counts[bucket];
  const lower = bounds[bucket - 1] ?? 0;
  return bucket === bounds.length ? lower : lower + ((bounds[bucket] - lower) * rank) / counts[bucket];
}

/** Formats milliseconds with enough digits to tell the lines of an axis apart. */
function latency(ms) {
  if (ms === 0) return '0';
  return ms < 1000 ? `${compact(ms)}\u00a0ms` : `${Number((ms / 1000).toPrecision(3))}\u00a0s`;
}

/** Returns the charts of wait time and handler duration, like trafficCharts. */
export const latencyCharts = (note) => chartRow([['Wait time', 'wait'], ['Handler duration', 'handler']].map(([title, histogram]) =>
  chart(title, note, (samples, name, i) => percentile(samples, histogram, Number(name.slice(1)), i), [['p50', 'Median'], ['p95', '95th percentile'], ['p99', '99th percentile']], latency)));

/** Returns the smallest round number that is at least n and has round quarters. */
function axisMaximum(n) {
  const magnitude = 10 ** Math.floor(Math.log10(Math.max(n, 4) / 4));
  return 4 * magnitude * [1, 2, 3, 5, 10].find((step) => 4 * step * magnitude >= n);
}

/** Splits points into runs that have values and no gaps. */
function segments(points) {
  const runs = [];
  points.forEach((point, i) => {
    if (point.value === undefined) return;
    if (points[i - 1]?.value === undefined || point.at - points[i - 1].at >= maxGap) runs.push([]);
    runs.at(-1).push(point);
  });
  return runs;
}

function chart(title, unit, valueAt, series, format = compact) {
  const element = h('section.card.chart');
  let samples = [];
  let pointer; // the pointer's position as a fraction of the plot's width

  function draw() {
    const end = samples.at(-1)?.at ?? Date.now();
    const span = Math.max(end - (samples[0]?.at ?? end), minSpan);
    const lines = series.map(([name, text]) => ({ name, text, points: samples.map(({ at }, i) => ({ at, value: valueAt(samples, name, i) })) }));
    const top = axisMaximum(Math.max(0, ...lines.flatMap((line) => line.points.map((p) => p.value ?? 0))));
    const x = (at) => (width * (1 - (end - at) / span)).toFixed(1);
    const y = (value) => (height * (1 - value / top)).toFixed(1);
    const pointed = samples.findIndex((s) => s.at >= end - span * (1 - pointer));
    const paths = ({ name, points }) => {
      const runs = segments(points).map((run) => ({ run, d: `M${run.map((p) => `${x(p.at)} ${y(p.value)}`).join('L')}` }));
      return [
        h(`path.area.${name}`, { d: runs.map(({ run, d }) => `${d}V${height}H${x(run[0].at)}z`).join('') }),
        h(`path.line.${name}`, { d: runs.map(({ d }) => d).join('') }),
      ];
    };
    const legend = ({ name, text, points }) => {
      const value = points.at(pointed)?.value;
      return h('li', h(`span.swatch.${name}`), text, h('strong', value === undefined ? '–' : format(value)));
    };
    update(element,
      h('header', h('h2', title), h('span.muted', pointed < 0 ? unit : `${unit} at ${clockTime(samples[pointed].at)}`)),
      h('div.plot',
        h('div.y-axis', { 'aria-hidden': 'true' }, [4, 3, 2, 1, 0].map((i) => h('span', format((top * i) / 4)))),
        h('svg', { viewBox: `0 0 ${width} ${height}`, preserveAspectRatio: 'none', role: 'img', 'aria-label': `${title} over time. The legend has the current values.`, onpointermove, onpointerleave },
          [0, 1, 2, 3, 4].map((i) => h('line.grid', { x2: width, y1: (height * i) / 4, y2: (height * i) / 4 })),
          lines.toReversed().map(paths),
          pointed >= 0 && h('line.cursor', { x1: x(samples[pointed].at), x2: x(samples[pointed].at), y2: height })),
        h('div.x-axis', { 'aria-hidden': 'true' }, [1, 0.5, 0].map((f) => h('span', clockTime(end - span * f)))),
        samples.length < 3 && h('span.waiting', 'Collecting samples…')),
      h('ul.legend', lines.map(legend)));
  }

  function onpointermove(event) {
    const box = event.currentTarget.getBoundingClientRect();
    pointer = (event.clientX - box.left) / box.width;
    draw();
  }

  function onpointerleave() {
    pointer = undefined;
    draw();
  }

  element.show = (latest) => {
    samples = latest;
    draw();
  };
  draw();
  return element;
}
