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

// emitHistogram emits one histogram with its exemplar. It skips a kind that only a newer router knows.
func (c *Collector) emitHistogram(out chan<- prometheus.Metric, s latency.Series, h *latency.Snapshot) {
	desc := histogramDescs[s.Kind]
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
	metric := prometheus.MustNewConstHistogram(desc, count, float64(h.SumMicros)/microsPerSecond, buckets, s.Route)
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
