import { get, list } from '../lib/api.js';
import { h } from '../lib/dom.js';
import { backoff, number, sum } from '../lib/format.js';
import { live } from '../lib/live.js';
import { matchesFilter, nameFilter, table } from '../lib/table.js';
import { badge, bar, emptyState, notice, pageHeader, queueLink, time } from '../lib/ui.js';
import { listNotices, noMatches } from './queues.js';

const maxPerWorker = 8;
// During a failover, the count waits for the shard's new owner.
const countTimeout = 5000;

const functionName = (f) => `${f.namespace}/${f.id}`;

/** Returns a worker's subscriptions and functions, each with the number of its running messages if load is known. */
function slotsOf({ id, subscriptions = [], functions = [] }, load) {
  const own = load && (load.get(id) ?? []);
  const running = (matches) => own && sum(own.filter(matches), (l) => l.running);
  return {
    subscriptions: subscriptions.map((s) => ({ ...s, running: running((l) => l.subscription === s.id) })),
    functions: functions.map((f) => ({ ...f, running: running((l) => l.function === f.id) })),
    running: running(() => true),
  };
}

/** Describes the use of one subscription or function. Without a concurrency, the queue's limit applies. */
const usage = ({ running, concurrency }) => h('span.muted', running === undefined
  ? concurrency > 0 && `concurrency ${concurrency}`
  : `${number(running)}${concurrency > 0 ? ` of ${number(concurrency)}` : ''} running`);

function busy({ subscriptions, functions, running, concurrency }) {
  const all = [...subscriptions, ...functions];
  if (running === undefined || all.length === 0) return h('span.muted', '–');
  const isLimited = subscriptions.every((s) => !s.concurrency_default) && functions.every((f) => f.concurrency > 0);
  if (!isLimited) return number(running);
  const capacity = Math.min(sum(all, (one) => one.concurrency), concurrency || Infinity);
  const isFull = running >= capacity || all.some((one) => one.concurrency > 0 && one.running >= one.concurrency);
  return h('div.load', h('span', h('strong', number(running)), ` of ${number(capacity)}`), bar(running / capacity, isFull ? 'warn' : 'good'));
}

/** Loads the workers. The list is still useful if their running messages cannot be counted. */
async function loadWorkers(signal) {
  const [workers, counted] = await Promise.all([
    list('/workers', 'workers', 'id', {}, signal),
    get('/messages', { state: 'running', load: true, limit: 1 }, AbortSignal.any([signal, AbortSignal.timeout(countTimeout)]))
      .catch((error) => ({ incomplete: [error.code ? error.message : 'The routers did not respond in time.'] })),
  ]);
  const load = counted.incomplete ? undefined : Map.groupBy(counted.load ?? [], (l) => l.worker_id);
  return { ...workers, items: workers.items.map((w) => ({ ...w, ...slotsOf(w, load) })), uncounted: counted.incomplete };
}

/** Returns one line for each subscription and function of a worker. */
function work({ subscriptions, functions }) {
  const lines = [
    ...subscriptions.map((s) => h('span.badges', s.execution === '*' ? [s.route, badge('All executions')] : queueLink(s.queue),
      usage(s),
      backoff(s.queue_options) !== '' && h('span.muted', backoff(s.queue_options)),
      s.inactive ? badge('Not active', 'warn') : s.draining && badge('Draining', 'warn'))),
    ...functions.map((f) => h('span.badges', functionName(f), h('span.muted', 'function'), usage(f))),
  ];
  if (lines.length === 0) return h('span.muted', 'None');
  return [lines.slice(0, maxPerWorker).map((line) => h('div', line)), lines.length > maxPerWorker && h('small', `and ${lines.length - maxPerWorker} more`)];
}

export function workersPage({ signal }) {
  const matches = (w) => matchesFilter(w.name, w.id, ...(w.subscriptions ?? []).map((s) => s.queue), ...(w.functions ?? []).map(functionName));
  const view = live(signal, {
    interval: 5000,
    load: () => loadWorkers(signal),
    render: (workers) => [listNotices(workers), h('div.notices', workers.uncounted && notice('info', 'Running messages cannot be counted', workers.uncounted)), h('section.card', table({
      rows: workers.items.filter(matches).toSorted((a, b) => a.name.localeCompare(b.name)),
      key: (w) => w.id,
      empty: workers.items.length ? noMatches() : emptyState('No workers are connected', ['Start one with the SDK or with ', h('code', 'waybill work'), '.'], 'workers'),
      columns: [
        { name: 'Worker', cell: (w) => [h('strong', w.name), h('small.mono', w.id)] },
        { name: 'Subscriptions and functions', style: 'name', cell: work },
        { name: 'Running', style: 'number', sort: (w) => w.running ?? 0, cell: busy },
        { name: 'User', sort: (w) => w.user, cell: (w) => w.user },
        { name: 'SDK', cell: (w) => h('span.muted', w.sdk ?? 'Unknown') },
        { name: 'Connected', sort: (w) => w.since, cell: (w) => time(w.since) },
      ],
    }))],
  });
  return [
    pageHeader({ title: 'Workers', description: 'Connected programs with their subscriptions and functions.' }),
    h('div.filters', nameFilter('Filter by worker, queue or function', view)),
    view,
  ];
}
