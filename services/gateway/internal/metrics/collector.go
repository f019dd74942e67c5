// Package metrics exports the statistics of the whole mesh in the Prometheus format.
package metrics

import (
	"cmp"
	"context"
	"crypto/tls"
	"log/slog"
	"net/http"
	"regexp"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"
	"github.com/prometheus/client_golang/prometheus/promhttp"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/ops/admin"
	"github.com/waybill-mq/waybill/internal/telemetry/latency"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// Collector requests the statistics of every service at each scrape. Counters are stored in the
// ledgers and survive restarts. They are summed per service, because shards move between instances.
// Executions and workers are never labels, because their number is unbounded.
type Collector struct {
	// TLS is the configuration of the gateway's listener, or nil. It must be set before the first scrape.
	TLS *tls.Config

	nc           *nats.Conn
	log          *slog.Logger
	reconciler   *Reconciler
	webhookCalls *prometheus.CounterVec

	routes    *routeNames
	latencies *latency.Totals
	// functionNames and functions are like routes and latencies for the functions of jobs.
	functionNames *routeNames
	functions     *latency.Totals

	instances admin.Poller
	routers   mesh.Roster

	deadLetters deadLetterTimes

	mu       sync.Mutex
	counters map[series]*monotonicCounter
}

// series identifies a metric of either a service or a route.
type series struct{ service, route, name string }

// gatherTimeout limits the wait for replies from the services.
const gatherTimeout = 3 * time.Second

// maxScrapes limits concurrent requests to /metrics. Further requests get status 503.
const maxScrapes = 8

// NewCollector returns a collector that queries the services over nc and includes the last result
// of reconciler. At most maxRoutes routes, and as many functions and applications, get their own series.
func NewCollector(nc *nats.Conn, reconciler *Reconciler, maxRoutes int, log *slog.Logger) *Collector {
	routes, functions := newRouteNames(maxRoutes), newRouteNames(maxRoutes)
	return &Collector{
		nc: nc, log: log, reconciler: reconciler, routes: routes, latencies: latency.NewTotals(routes.label),
		functionNames: functions, functions: latency.NewTotals(functions.label),
		webhookCalls: prometheus.NewCounterVec(prometheus.CounterOpts{
			Name: "waybill_webhook_calls_total",
			Help: "Webhook calls since this gateway started, by result.",
		}, []string{"webhook", "result"}),
		counters: map[series]*monotonicCounter{},
	}
}

// Handler returns the handler for /metrics. It adds the Go runtime and process metrics.
func (c *Collector) Handler() http.Handler {
	registry := prometheus.NewRegistry()
	registry.MustRegister(c, collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return promhttp.HandlerFor(registry, promhttp.HandlerOpts{
		MaxRequestsInFlight: maxScrapes,
		EnableOpenMetrics:   true,                     // the classic text format has no exemplars
		ErrorHandling:       promhttp.ContinueOnError, // an invalid series must not hide the others
		ErrorLog:            slog.NewLogLogger(c.log.Handler(), slog.LevelWarn),
	})
}

// CountWebhookCall counts one webhook call. Unlike the ledger counters, the count is local to this
// gateway process.
func (c *Collector) CountWebhookCall(webhook string, result protocol.Outcome) {
	c.webhookCalls.WithLabelValues(webhook, string(result)).Inc()
}

var (
	connectedDesc  = prometheus.NewDesc("waybill_nats_connected", "Whether the gateway is connected to NATS.", nil, nil)
	readyDesc      = prometheus.NewDesc("waybill_instances_ready", "Service instances that responded and are ready.", []string{"service"}, nil)
	instancesDesc  = prometheus.NewDesc("waybill_instances", "Service instances that responded.", []string{"service"}, nil)
	stalledDesc    = prometheus.NewDesc("waybill_queues_stalled", "Queues that have ready messages and idle workers but deliver nothing, by cause.", []string{"cause"}, nil)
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
var gatewayGauges = map[string]bool{"nats_connected": true, "instances": true, "instances_ready": true, "queues_stalled": true}

// Describe sends no descriptors, which makes this an unchecked collector. The metrics are known
// only at collection time.
func (c *Collector) Describe(chan<- *prometheus.Desc) {}

// Collect requests the statistics and readiness of all service instances and sends them to out,
// together with the gateway's own metrics.
func (c *Collector) Collect(out chan<- prometheus.Metric) {
	connected := 0.0
	if c.nc.IsConnected() {
		connected = 1
	}
	out <- prometheus.MustNewConstMetric(connectedDesc, prometheus.GaugeValue, connected)
	c.reconciler.collect(out)
	c.webhookCalls.Collect(out)
	c.collectCertificate(out)
	var registry sync.WaitGroup
	registry.Go(func() { c.collectCluster(out) })
	registry.Go(func() { c.collectSchedules(out) })
	defer registry.Wait()
	all, ready, reports := c.gather()
	instances, counters, gauges := sum(all)
	for service, n := range instances {
		out <- prometheus.MustNewConstMetric(instancesDesc, prometheus.GaugeValue, n, service)
		out <- prometheus.MustNewConstMetric(readyDesc, prometheus.GaugeValue, ready[service], service)
	}
	byRoute, depths := c.routes.sum(all)
	c.routes.addDeclared(depths, all)
	complete := completeServices(all)
	emitDepths(out, depths, complete)
	emitStalls(out, all)
	emitRuns(out, all, c.routes.limit, complete[routerService])
	c.emitDeadLetterTimes(out, all, complete)
	c.latencies.Retain(c.routes.isExported)
	for s, h := range c.latencies.Add(reports) {
		c.emitHistogram(out, histogramDescs[s.Kind], &h, s.Route)
	}
	c.emitFunctions(out, reports)
	for s, value := range byRoute {
		emit(out, s, prometheus.CounterValue, float64(value))
	}
	for s, value := range counters {
		emit(out, s, prometheus.CounterValue, float64(c.monotonicValue(s, value, time.Now())))
	}
	for name, b := range admin.BrokerStats(all) {
		emitBroker(out, name, b, complete[routerService])
	}
	for s, value := range gauges {
		if gatewayGauges[s.name] || isShardSum(s.name) && !complete[s.service] {
			continue
		}
		emit(out, s, prometheus.GaugeValue, value)
	}
}

// gather concurrently requests the statistics and readiness of all instances, and the routers' histograms.
func (c *Collector) gather() (stats []wire.Stats, ready map[string]float64, reports []latency.Report) {
	ctx, cancel := context.WithTimeout(context.Background(), gatherTimeout)
	defer cancel()
	var wg sync.WaitGroup
	wg.Go(func() {
		ready = map[string]float64{}
		all, _, err := c.instances.Ready(ctx, c.nc) // a missing instance is not counted as ready
		for _, r := range all {
			if r.Ready {
				ready[r.Service]++
			}
		}
		if err != nil {
			c.log.Warn("failed to collect readiness from some services", "error", err)
		}
	})
	wg.Go(func() {
		all, missing, err := latency.Gather(ctx, c.nc, &c.routers)
		if reports, err = all, cmp.Or(err, missing.Err()); err != nil {
			c.log.Warn("failed to collect latencies from some routers", "error", err)
		}
	})
	stats, missing, err := c.instances.Stats(ctx, c.nc)
	if err = cmp.Or(err, missing.Err()); err != nil {
		c.log.Warn("failed to collect statistics from some services", "error", err)
	}
	wg.Wait()
	return stats, ready, reports
}

// sum aggregates the statistics by service. Gauges in seconds and ratios use the maximum, and free space
// the minimum. All other values are added.
func sum(all []wire.Stats) (instances map[string]float64, counters map[series]uint64, gauges map[series]float64) {
	instances, counters, gauges = map[string]float64{}, map[series]uint64{}, map[series]float64{}
	for _, s := range all {
		instances[s.Service]++
		if s.Total > 0 { // the function increase would miss the first loss of a service with shards
			counters[series{service: s.Service, name: wire.CountLost}] += 0
		}
		for name, value := range s.Counters {
			counters[series{service: s.Service, name: name}] += value
		}
		for name, value := range s.Gauges {
			at := series{service: s.Service, name: name}
			switch previous, isKnown := gauges[at]; {
			case !isKnown:
				gauges[at] = value
			case name == "history_quota_ratio": // each router reports its own shards
				gauges[at] += value
			case strings.HasSuffix(name, "_seconds"), strings.HasSuffix(name, "_ratio"):
				gauges[at] = max(previous, value)
			case name == "disk_available_bytes": // every replica needs the space
				gauges[at] = min(previous, value)
			default:
				gauges[at] += value
			}
		}
	}
	return instances, counters, gauges
}

// emitStalls emits the number of stalled queues for each cause that a router reports.
func emitStalls(out chan<- prometheus.Metric, all []wire.Stats) {
	counts := map[wire.StallCause]int64{}
	for i := range all {
		for cause, n := range all[i].StalledQueues {
			counts[cause] += n
		}
	}
	for cause, n := range counts {
		out <- prometheus.MustNewConstMetric(stalledDesc, prometheus.GaugeValue, float64(n), string(cause))
	}
}

// emitBroker emits a broker's gauges. It omits the depths if the broker is unavailable or the
// routers' reports are not complete, because they are unknown.
func emitBroker(out chan<- prometheus.Metric, name string, b wire.BrokerStats, isComplete bool) {
	if !b.Up {
		out <- prometheus.MustNewConstMetric(brokerUp, prometheus.GaugeValue, 0, name)
		return
	}
	out <- prometheus.MustNewConstMetric(brokerUp, prometheus.GaugeValue, 1, name)
	if !isComplete {
		return
	}
	out <- prometheus.MustNewConstMetric(brokerReady, prometheus.GaugeValue, float64(b.Ready), name)
	out <- prometheus.MustNewConstMetric(brokerDelayed, prometheus.GaugeValue, float64(b.Delayed), name)
	out <- prometheus.MustNewConstMetric(brokerDead, prometheus.GaugeValue, float64(b.Dead), name)
	out <- prometheus.MustNewConstMetric(brokerUnpolled, prometheus.GaugeValue, float64(b.UnpolledQueues), name)
}

func emit(out chan<- prometheus.Metric, s series, kind prometheus.ValueType, value float64) {
	if !metricName.MatchString(s.name) {
		return // skip an invalid metric name, which a newer service version might report
	}
	prefix, label, labelValue := "waybill_", "service", s.service
	if s.route != "" {
		prefix, label, labelValue = "waybill_route_", "route", s.route
	}
	suffix, help := "", gaugeHelp[s.name]
	if kind == prometheus.CounterValue {
		suffix, help = "_total", counterHelp[s.name]
	}
	desc := prometheus.NewDesc(prefix+s.name+suffix, help, []string{label}, nil)
	out <- prometheus.MustNewConstMetric(desc, kind, value, labelValue)
}

// monotonicCounter hides temporary decreases of a counter. During a failover, the affected shard's
// count is missing from the sum. Prometheus would treat that as a reset and count the whole value
// again when the shard returns.
type monotonicCounter struct {
	value uint64
	since time.Time // when value was last observed
}

// counterResetDelay is longer than a failover. A counter that stays lower for this long has really
// decreased, because queues were deleted.
const counterResetDelay = time.Minute

func (m *monotonicCounter) observe(value uint64, now time.Time) {
	if value >= m.value || now.Sub(m.since) > counterResetDelay {
		m.value, m.since = value, now
	}
}

func (c *Collector) monotonicValue(s series, value uint64, now time.Time) uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	held := c.counters[s]
	if held == nil {
		held = &monotonicCounter{}
		c.counters[s] = held
	}
	held.observe(value, now)
	return held.value
}

// completeServices returns the services whose instances have reported each shard exactly once, with its depths. During
// a failover, a shard is reported by no instance, or by both its old and its new owner.
func completeServices(all []wire.Stats) map[string]bool {
	reporting, reported := map[string][]wire.ShardCoverage{}, map[string]int{}
	for _, s := range all {
		reported[s.Service] += len(s.Shards)
		if s.Depths != nil || len(s.Shards) == 0 {
			reporting[s.Service] = append(reporting[s.Service], s.ShardCoverage)
		}
	}
	complete := map[string]bool{}
	for service, instances := range reporting {
		missing, total := wire.MissingShards(instances)
		complete[service] = missing == 0 && reported[service] == total
	}
	return complete
}

// isShardSum reports whether a service gauge adds up the contents of all shards.
func isShardSum(name string) bool {
	return strings.HasPrefix(name, "messages_") || strings.HasPrefix(name, "queues") || name == "stored_bytes"
}
