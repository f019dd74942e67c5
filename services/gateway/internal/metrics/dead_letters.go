package metrics

import (
	"maps"
	"sync"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/waybill-mq/waybill/internal/telemetry/latency"
	"github.com/waybill-mq/waybill/internal/wire"
)

var lastDeadLetter = routeDesc("last_dead_letter_timestamp_seconds", "Unix time of the scrape at which this gateway last found a new dead letter of the route. It is kept for 15 minutes.")

// deadLetterTimes detects new dead letters. Prometheus cannot do that if a route's counter is missing from the previous
// scrape, because the route was new or idle. Its first value may then count either old or new dead letters.
type deadLetterTimes struct {
	mu     sync.Mutex
	counts map[string]uint64    // by route; nil before the first complete report
	last   map[string]time.Time // by the value of the route label
}

// observe compares the counters with those of the previous call, and returns the time of each label's last increase. It
// ignores a report that lacks a shard, whose return would look like an increase.
func (d *deadLetterTimes) observe(all []wire.Stats, complete map[string]bool, isExported func(route string) bool) map[string]time.Time {
	d.mu.Lock()
	defer d.mu.Unlock()
	now := time.Now()
	maps.DeleteFunc(d.last, func(_ string, at time.Time) bool { return now.Sub(at) >= latency.IdleTimeout })
	if !complete[routerService] || !complete["retry"] || !complete["dlq"] {
		return maps.Clone(d.last)
	}
	values, _ := sumByRoute(all)
	previous := d.counts
	d.counts = make(map[string]uint64, len(values))
	if previous == nil {
		d.last = map[string]time.Time{}
	}
	for route, counters := range values {
		d.counts[route] = counters[wire.CountDeadLettered]
		switch {
		case previous == nil, d.counts[route] <= previous[route]:
		case isExported(route):
			d.last[route] = now
		default:
			d.last[wire.OtherRoutes] = now
		}
	}
	return maps.Clone(d.last)
}

func (c *Collector) emitDeadLetterTimes(out chan<- prometheus.Metric, all []wire.Stats, complete map[string]bool) {
	for route, at := range c.deadLetters.observe(all, complete, c.routes.isExported) {
		emitTime(out, lastDeadLetter, at.UnixMilli(), route)
	}
}
