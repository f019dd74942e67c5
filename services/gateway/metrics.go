package gateway

import (
	"cmp"
	"context"
	"log/slog"
	"maps"
	"regexp"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/waybill-mq/waybill/internal/admin"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// collector requests the statistics of every service at each scrape. Counters are stored in the
// ledgers and survive restarts. They are summed per service, because shards move between instances.
// Executions and workers are never labels, because their number is unbounded.
type collector struct {
	nc         *nats.Conn
	log        *slog.Logger
	reconciled *reconcileCache

	routes   routeNames
	mu       sync.Mutex
	counters map[series]*monotonicCounter
}

// series identifies a metric of either a service or a route.
type series struct{ service, route, name string }

func newCollector(nc *nats.Conn, log *slog.Logger, b *reconcileCache) *collector {
	return &collector{nc: nc, log: log, reconciled: b, counters: map[series]*monotonicCounter{}}
}

var (
	connectedDesc  = prometheus.NewDesc("waybill_nats_connected", "Whether the gateway is connected to NATS.", nil, nil)
	readyDesc      = prometheus.NewDesc("waybill_instances_ready", "Service instances that responded and are ready.", []string{"service"}, nil)
	instancesDesc  = prometheus.NewDesc("waybill_instances", "Service instances that responded.", []string{"service"}, nil)
	brokerUp       = brokerDesc("up", "Whether every router can use the broker.")
	brokerReady    = brokerDesc("messages_ready", "Ready messages on the broker at the last poll.")
	brokerDelayed  = brokerDesc("messages_delayed", "Messages delayed for a retry on the broker at the last poll.")
	brokerDead     = brokerDesc("messages_dead", "Dead letters on the broker.")
	brokerUnpolled = brokerDesc("unpolled_queues", "Queues on the broker that have not been polled yet or whose last poll failed.")
	metricName     = regexp.MustCompile(`^[a-z][a-z0-9_]*$`)
)

func brokerDesc(name, text string) *prometheus.Desc {
	return prometheus.NewDesc("waybill_broker_"+name, text, []string{"broker"}, nil)
}

// gatewayGauges lists the gauge names that the gateway exports itself. Service gauges with these
// names are ignored.
var gatewayGauges = map[string]bool{"nats_connected": true, "instances": true, "instances_ready": true}

// newWebhookCallCounter returns the counter of webhook calls. Unlike the ledger counters, it is
// local to this gateway process.
func newWebhookCallCounter() *prometheus.CounterVec {
	return prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "waybill_webhook_calls_total",
		Help: "Webhook calls since this gateway started, by result.",
	}, []string{"webhook", "result"})
}

// Describe sends no descriptors, which makes this an unchecked collector. The metrics are known
// only at collection time.
func (c *collector) Describe(chan<- *prometheus.Desc) {}

// Collect implements prometheus.Collector.
func (c *collector) Collect(out chan<- prometheus.Metric) {
	connected := 0.0
	if c.nc.IsConnected() {
		connected = 1
	}
	out <- prometheus.MustNewConstMetric(connectedDesc, prometheus.GaugeValue, connected)
	c.reconciled.collect(out)
	all, ready := c.gather()
	instances, counters, gauges := sum(all)
	for service, n := range instances {
		out <- prometheus.MustNewConstMetric(instancesDesc, prometheus.GaugeValue, n, service)
		out <- prometheus.MustNewConstMetric(readyDesc, prometheus.GaugeValue, ready[service], service)
	}
	maps.Copy(counters, c.routes.add(all))
	for s, value := range counters {
		emit(out, s, "_total", prometheus.CounterValue, float64(c.monotonicValue(s, value, time.Now())))
	}
	for name, b := range admin.BrokerStats(all) {
		emitBroker(out, name, b)
	}
	for s, value := range gauges {
		if gatewayGauges[s.name] {
			continue
		}
		emit(out, s, "", prometheus.GaugeValue, value)
	}
}

// gather concurrently requests the statistics and readiness of all instances.
func (c *collector) gather() (stats []protocol.Stats, ready map[string]float64) {
	ctx, cancel := context.WithTimeout(context.Background(), gatherTimeout)
	defer cancel()
	var wg sync.WaitGroup
	wg.Go(func() {
		ready = map[string]float64{}
		all, err := admin.New(c.nc).Ready(ctx, 0)
		for _, r := range all {
			if r.Ready {
				ready[r.Service]++
			}
		}
		if err != nil {
			c.log.Warn("failed to collect readiness from some services", "error", err)
		}
	})
	stats, missing, err := admin.New(c.nc).Stats(ctx)
	if err = cmp.Or(err, missing.Err()); err != nil {
		c.log.Warn("failed to collect statistics from some services", "error", err)
	}
	wg.Wait()
	return stats, ready
}

// sum aggregates the statistics by service. Gauges in seconds and ratios use the maximum; all other
// values are added.
func sum(all []protocol.Stats) (instances map[string]float64, counters map[series]uint64, gauges map[series]float64) {
	instances, counters, gauges = map[string]float64{}, map[series]uint64{}, map[series]float64{}
	for _, s := range all {
		instances[s.Service]++
		for name, value := range s.Counters {
			counters[series{service: s.Service, name: name}] += value
		}
		for name, value := range s.Gauges {
			at := series{service: s.Service, name: name}
			if strings.HasSuffix(name, "_seconds") || strings.HasSuffix(name, "_ratio") {
				gauges[at] = max(gauges[at], value)
				continue
			}
			gauges[at] += value
		}
	}
	return instances, counters, gauges
}

// emitBroker emits a broker's gauges. It omits the depths of an unavailable broker, because they
// are unknown.
func emitBroker(out chan<- prometheus.Metric, name string, b protocol.BrokerStats) {
	if !b.Up {
		out <- prometheus.MustNewConstMetric(brokerUp, prometheus.GaugeValue, 0, name)
		return
	}
	out <- prometheus.MustNewConstMetric(brokerUp, prometheus.GaugeValue, 1, name)
	out <- prometheus.MustNewConstMetric(brokerReady, prometheus.GaugeValue, float64(b.Ready), name)
	out <- prometheus.MustNewConstMetric(brokerDelayed, prometheus.GaugeValue, float64(b.Delayed), name)
	out <- prometheus.MustNewConstMetric(brokerDead, prometheus.GaugeValue, float64(b.Dead), name)
	out <- prometheus.MustNewConstMetric(brokerUnpolled, prometheus.GaugeValue, float64(b.UnpolledQueues), name)
}

func emit(out chan<- prometheus.Metric, s series, suffix string, kind prometheus.ValueType, value float64) {
	if !metricName.MatchString(s.name) {
		return // possibly from a newer service version
	}
	prefix, label, labelValue := "waybill_", "service", s.service
	if s.route != "" {
		prefix, label, labelValue = "waybill_route_", "route", s.route
	}
	desc := prometheus.NewDesc(prefix+s.name+suffix, help[s.name], []string{label}, nil)
	out <- prometheus.MustNewConstMetric(desc, kind, value, labelValue)
}

// monotonicCounter hides temporary decreases of a counter. During a failover, a shard's share is
// missing from the sum. Prometheus would treat that as a reset and count the whole value again when
// the shard returns.
type monotonicCounter struct {
	value uint64
	since time.Time // when value was last observed
}

// counterResetDelay is longer than a failover. A counter that stays lower for this long has really
// decreased, because queues were deleted.
const counterResetDelay = time.Minute

func (c *collector) monotonicValue(s series, value uint64, now time.Time) uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	held := c.counters[s]
	if held == nil {
		held = &monotonicCounter{}
		c.counters[s] = held
	}
	if value >= held.value || now.Sub(held.since) > counterResetDelay {
		held.value, held.since = value, now
	}
	return held.value
}

// help maps metric names to help texts. All services that report a name share its text.
var help = map[string]string{
	protocol.CountPublished:         "Messages published and committed.",
	protocol.CountDeduplicated:      "Publishes ignored because of a duplicate Nats-Msg-Id.",
	protocol.CountDelivered:         "Deliveries sent to a worker.",
	protocol.CountAcknowledged:      "Deliveries that were acknowledged.",
	protocol.CountFiltered:          "Messages skipped by a subscription's filter.",
	protocol.CountFailed:            "Deliveries that failed, including timeouts.",
	protocol.CountRejected:          "Deliveries that were rejected.",
	protocol.CountIncomplete:        "Deliveries that ended without an outcome.",
	protocol.CountRetried:           "Messages scheduled for another attempt.",
	protocol.CountDeadLettered:      "Messages that were dead-lettered.",
	protocol.CountRedriven:          "Dead letters redriven by an operator.",
	protocol.CountDiscarded:         "Messages discarded by an operator, by an execution purge, or because their listener left.",
	protocol.CountSuperseded:        "Settlements ignored because their delivery was superseded.",
	protocol.CountLost:              "Settlements that could not be recorded.",
	protocol.CountWorkerLost:        "Deliveries interrupted because the worker disconnected.",
	protocol.CountMissed:            "Topic messages not stored for an offline observer because its retention had expired.",
	protocol.CountRefused:           "Publishes that were refused.",
	protocol.CountRequeued:          "Deliveries requeued by a worker that was shutting down.",
	protocol.CountHandoversReceived: "Messages received from another ledger by handover.",
	protocol.CountHandoversSent:     "Messages committed for handover to another ledger.",
	protocol.CountWrittenOff:        "Messages lost from a corrupt log or a remote broker, and accepted by an operator.",
	protocol.CountDropped:           "Messages on a non-durable broker that were dropped because no consumer received them in time.",
	protocol.CountFailovers:         "Changes of shard ownership.",

	protocol.CountSurplus:            "Messages found on a remote broker that were not counted as published.",
	protocol.CountUnverified:         "Messages absent from a remote broker after an unclean failover or with external consumers.",
	protocol.CountUnverifiedAccepted: "Unverified messages that an operator has accepted.",

	"queues_without_consumers": "Queues that hold messages and have no consumer.",
	"stalled_seconds":          "Longest observed time, in seconds, that the same message has been at the head of its queue.",
	"overdue_seconds":          "Seconds by which the oldest delayed message is past its due time.",
	"disk_available_bytes":     "Disk space available for new messages, in bytes.",
	"queue_messages_ratio":     "Fraction of limits.queue_messages used by the fullest queue; 0 if the limit is not set.",
	"queue_bytes_ratio":        "Fraction of limits.queue_bytes used by the fullest queue; 0 if the limit is not set.",
	"total_messages_ratio":     "Fraction of limits.total_messages used by the mesh; 0 if the limit is not set.",
	"total_bytes_ratio":        "Fraction of limits.total_bytes used by the mesh; 0 if the limit is not set.",
	"memory_quota_ratio":       "Fraction of the memory quota used by the fullest queue or topic. Publishes to it are refused at 1.",
	"storage_quota_ratio":      "Fraction of the storage quota used by the fullest queue or topic. Publishes to it are refused at 1.",
}
