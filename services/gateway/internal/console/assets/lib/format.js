// Formats numbers, times and names as text.

const integers = new Intl.NumberFormat('en');
const compacts = new Intl.NumberFormat('en', { notation: 'compact', maximumSignificantDigits: 3 });

export const number = (n) => integers.format(n ?? 0);
export const compact = (n) => compacts.format(Math.round(n * 10) / 10);
export const plural = (n, noun) => `${number(n)} ${noun}${n === 1 ? '' : 's'}`;
export const sum = (items, value) => items.reduce((total, item) => total + (value(item) ?? 0), 0);
export const abbreviate = (text, length) => (text.length > length ? `${text.slice(0, length)}…` : text);

/** Turns an identifier such as worker_lost into "Worker lost". */
export const label = (name) => name.charAt(0).toUpperCase() + name.slice(1).replaceAll('_', ' ');

export function bytes(n) {
  const units = ['B', 'KiB', 'MiB', 'GiB', 'TiB'];
  const power = Math.min(Math.floor(Math.log2(n || 1) / 10), units.length - 1);
  return `${Number(((n ?? 0) / 1024 ** power).toFixed(1))} ${units[power]}`;
}

export function duration(ms) {
  for (const [unit, size] of timeUnits) {
    if (ms >= size) return `${Math.round(ms / size)}\u00a0${unit}`;
  }
  return `${Math.round(ms)}\u00a0ms`;
}

const timeUnits = [['d', 86_400_000], ['h', 3_600_000], ['min', 60_000], ['s', 1000]];

/** Is like duration, but never rounds. */
export function exactDuration(ms) {
  const [unit, size] = timeUnits.find(([, length]) => ms >= length && ms % length === 0) ?? ['ms', 1];
  return `${ms / size}\u00a0${unit}`;
}

export function relativeTime(time) {
  const elapsed = Date.now() - new Date(time);
  if (Math.abs(elapsed) < 1000) return 'now';
  return elapsed > 0 ? `${duration(elapsed)} ago` : `in ${duration(-elapsed)}`;
}

/** Returns a time in the browser's time zone as "2026-01-31 14:05:09.123". */
export function localTime(time) {
  const date = new Date(time);
  return new Date(date - date.getTimezoneOffset() * 60_000).toISOString().slice(0, 23).replace('T', ' ');
}

export const clockTime = (time) => localTime(time).slice(11, 19);

/** Returns a queue's name as operators type it, without /queue/ or /jobs/. */
export const queueName = (queue) => queue.replace(/^\/(queue|jobs)\//, '');

/** Returns the execution of a queue, given with or without /queue/, or undefined if it is not a route. */
export const executionOf = (queue) => queue.match(/^(?:\/queue\/)?([^/]+)\//)?.[1];

/** Describes the backoff options of a queue's policy, or returns '' if it sets none. */
export function backoff({ backoff_ms: base, backoff_type: type, backoff_max_ms: max, backoff_jitter: jitter } = {}) {
  const parts = [base > 0 && duration(base), type, max > 0 && `at most ${duration(max)}`, jitter && jitter !== 'none' && `${jitter} jitter`].filter(Boolean);
  return parts.length ? `backoff ${parts.join(', ')}` : '';
}
