package metrics

import (
	"math"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/waybill-mq/waybill/internal/wire"
)

var (
	runsDesc = prometheus.NewDesc("waybill_runs",
		"Executions in the state open or running, and those in the state failed that can still be resumed.", []string{"application", "state"}, nil)
	runExpiryDesc = prometheus.NewDesc("waybill_runs_next_expiry_timestamp_seconds",
		"Unix time at which the next failed execution stops being resumable.", []string{"application"}, nil)
	runFailureDesc = prometheus.NewDesc("waybill_runs_last_failure_timestamp_seconds",
		"Unix time at which an execution last failed or was cancelled at its deadline. It is kept for an hour, or until its shard fails over, and while the execution is resumable.",
		[]string{"application"}, nil)
)

// emitRuns emits the state of the executions of at most limit applications. It omits the counts unless the routers'
// reports are complete.
func emitRuns(out chan<- prometheus.Metric, all []wire.Stats, limit int, isComplete bool) {
	reported, limited := wire.RunsByApplication{}, wire.RunsByApplication{}
	for i := range all {
		reported.Merge(all[i].Runs, math.MaxInt)
	}
	limited.Merge(reported, limit)
	for application, s := range limited {
		if isComplete {
			for state, n := range map[string]int64{"open": s.Open, "running": s.Running, "failed": s.Resumable} {
				out <- prometheus.MustNewConstMetric(runsDesc, prometheus.GaugeValue, float64(n), application, state)
			}
		}
		emitTime(out, runExpiryDesc, s.NextExpiry, application)
		emitTime(out, runFailureDesc, s.LastFailure, application)
	}
}

// emitTime emits a time in Unix milliseconds as seconds, unless it is 0 or that of the zero time.Time.
func emitTime(out chan<- prometheus.Metric, desc *prometheus.Desc, ms int64, label string) {
	if ms > 0 {
		out <- prometheus.MustNewConstMetric(desc, prometheus.GaugeValue, float64(ms)/1e3, label)
	}
}
