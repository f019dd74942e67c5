import { get } from '../lib/api.js';
import { h } from '../lib/dom.js';
import { label, number, relativeTime } from '../lib/format.js';
import { live } from '../lib/live.js';
import { table } from '../lib/table.js';
import { badge, card, count, notice, pageHeader, stateBadge, toneOf } from '../lib/ui.js';

export const clusterPage = ({ signal }) => [
  pageHeader({ title: 'Brokers and cluster', description: 'Where messages are stored, and which instances serve them.' }),
  // The cluster's view reports the errors that also affect the upgrade status.
  live(signal, { interval: 30_000, load: () => get('/upgrade', {}, signal), render: upgradeNotice, renderError: () => null, quiet: true }),
  live(signal, { interval: 10_000, load: () => get('/brokers', {}, signal), render: brokers }),
  live(signal, { interval: 5000, load: () => get('/cluster', {}, signal), render: cluster }),
];

const upgradeNotice = ({ level, target_level: target, pending, blockers, next }) => target > level && notice('info',
  `An upgrade from format level ${level} to ${target} is not finalized`,
  pending?.length > 0 && `Unavailable until then: ${pending.map((f) => f.summary).join('; ')}.`, blockers, `Next step: ${next}`);

export const brokerWarnings = (b) => b.warnings && notice('warn', `Broker ${b.name} needs attention`, b.warnings);

function brokers({ brokers: all }) {
  // Only remote brokers, which have an address, are counted. Counts of an unavailable one are unknown, not zero.
  const counted = (name, field, tone) => all.some((b) => b.address) && {
    name,
    style: 'number',
    cell: (b) => b.address && (b.counted && !b.unavailable_reason ? count(b[field], tone) : h('span.muted', 'Unknown')),
  };
  return [
    h('div.notices', all.map((b) => [
      b.unavailable_reason && notice('bad', `Broker ${b.name} is unavailable`, b.unavailable_reason, b.since && `The outage began ${relativeTime(b.since)}.`),
      brokerWarnings(b),
    ])),
    card({ title: 'Brokers' }, table({
      rows: all,
      key: (b) => b.id,
      columns: [
        { name: 'Broker', style: 'name', cell: (b) => [h('strong', b.name), h('small', b.address ? [b.kind, b.version, 'at', b.address].filter(Boolean).join(' ') : 'Stored in the mesh')] },
        { name: 'State', cell: (b) => stateBadge(b.unavailable_reason ? 'unavailable' : b.state) },
        { name: 'Routes', cell: (b) => b.routes?.map((route) => h('div', route === '**' ? 'Default' : h('code', route))) },
        counted('Queues', 'queues'), counted('Ready', 'ready'), counted('In flight', 'in_flight'), counted('Delayed', 'delayed'), counted('Dead', 'dead', 'bad'),
      ],
    })),
  ];
}

const cluster = (status) => [
  h('div.notices', status.problems && notice(toneOf(status.health), `The cluster is ${status.health}`, status.problems.map(label))),
  card({ title: 'Nodes', note: stateBadge(status.health) }, table({
    rows: status.nodes,
    key: (n) => n.name,
    columns: [
      { name: 'Node', style: 'name', cell: (n) => h('span.badges', h('strong', n.name), n.name === status.meta_leader && badge('Meta leader', 'info')) },
      { name: 'State', cell: (n) => stateBadge(n.state) },
      { name: 'Address', cell: (n) => n.address && h('code', n.address) },
      { name: 'Waybill', cell: (n) => n.version },
      { name: 'NATS', cell: (n) => n.nats_version },
    ],
  })),
  card({ title: 'Service instances' }, table({
    rows: status.instances,
    key: (i) => `${i.service} ${i.instance}`,
    columns: [
      { name: 'Service', style: 'name', cell: (i) => h('strong', i.service) },
      { name: 'Instance', cell: (i) => i.instance },
      { name: 'State', cell: (i) => (i.ready ? badge('Ready', 'good') : badge('Not ready', 'bad')) },
      { name: 'Version', cell: (i) => i.version },
      { name: 'Shards', style: 'number', cell: (i) => count(i.shards?.length) },
    ],
  })),
  card({ title: 'Stores' }, table({
    rows: status.stores,
    key: (s) => s.name,
    columns: [
      { name: 'Store', style: 'name', cell: (s) => h('span.badges', h('code', s.name), s.moving && badge('Moving', 'info')) },
      { name: 'Leader', cell: (s) => s.leader ?? badge(s.replicas?.length ? 'None' : 'Unknown', 'bad') },
      { name: 'Replicas', cell: (s) => h('span.badges.nowrap', s.replicas?.map(replica)) },
    ],
  })),
];

const replica = ({ node, state, lag }) => badge(`${node}: ${state}${state === 'lagging' ? ` by ${number(lag)}` : ''}`, toneOf(state));
