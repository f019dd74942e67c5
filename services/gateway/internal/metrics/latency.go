package metrics

import (
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/waybill-mq/waybill/internal/telemetry/latency"
)

var histogramDescs = map[latency.Kind]*prometheus.Desc{
	latency.Publish: routeDesc("publish_duration_seconds", "Time from the arrival of a publish at its router until the message was stored. A topic has the route /topic/NAME."),
	latency.Queue:   routeDesc("queue_duration_seconds", "Time from when a message was published, became due or was redriven until its delivery."),
	latency.Handler: routeDesc("handler_duration_seconds", "Time from a delivery until the router received its outcome or it timed out."),
}

const microsPerSecond = 1e6

var functionDesc = prometheus.NewDesc("waybill_function_duration_seconds",
	"Time from the delivery of a job until its outcome: acknowledged, rejected, or failed, which includes timeouts.", []string{"function", "outcome"}, nil)

// emitFunctions emits the histograms of the functions. Each has all outcomes, because the function increase would
// otherwise miss its first failure.
func (c *Collector) emitFunctions(out chan<- prometheus.Metric, reports []latency.Report) {
	all := make([]latency.Report, len(reports))
	for i, r := range reports {
		all[i] = r.OfFunctions()
	}
	c.functionNames.sum(nil) // frees the labels of idle functions
	c.functions.Retain(c.functionNames.isExported)
	sums, emitted := c.functions.Add(all), map[string]bool{}
	for s := range sums {
		if emitted[s.Route] {
			continue
		}
		emitted[s.Route] = true
		for _, outcome := range latency.Outcomes {
			c.emitHistogram(out, functionDesc, new(sums[latency.Series{Route: s.Route, Kind: outcome}]), s.Route, string(outcome))
		}
	}
}

// emitHistogram emits one histogram with its exemplar. desc is nil for a kind that only a newer router knows.
func (c *Collector) emitHistogram(out chan<- prometheus.Metric, desc *prometheus.Desc, h *latency.Snapshot, labels ...string) {
	if desc == nil {
		return
	}
	buckets, count := make(map[float64]uint64, len(latency.Bounds)), uint64(0)
	for i, n := range h.Counts {
		count += n
		if i < len(latency.Bounds) {
			buckets[latency.Bounds[i].Seconds()] = count
		}
	}
	metric := prometheus.MustNewConstHistogram(desc, count, float64(h.SumMicros)/microsPerSecond, buckets, labels...)
	if e := h.Exemplar; e.TraceID != "" {
		traced, err := prometheus.NewMetricWithExemplars(metric, prometheus.Exemplar{
			Value: float64(e.Micros) / microsPerSecond, Labels: prometheus.Labels{"trace_id": e.TraceID}, Timestamp: time.UnixMilli(e.AtMs),
		})
		if err == nil {
			metric = traced
		} else {
			c.log.Warn("ignored an invalid exemplar", "error", err)
		}
	}
	out <- metric
}
