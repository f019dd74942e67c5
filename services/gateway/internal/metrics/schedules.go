package metrics

import (
	"context"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/waybill-mq/waybill/internal/nats/mesh"
	"github.com/waybill-mq/waybill/internal/wire"
)

var (
	skippedTicks  = scheduleDesc("skipped_ticks_total", "Ticks that the schedule has skipped because its previous job or execution was unfinished.")
	lastSkip      = scheduleDesc("last_skip_timestamp_seconds", "Unix time of the last tick that the schedule has skipped because its previous job or execution was unfinished.")
	lastTickError = scheduleDesc("last_error_timestamp_seconds", "Unix time at which the schedule last missed or dropped a tick, or failed to publish the tick that it is still retrying.")
)

func scheduleDesc(name, text string) *prometheus.Desc {
	return prometheus.NewDesc("waybill_schedule_"+name, text, []string{"schedule"}, nil)
}

// collectSchedules sends the metrics of each schedule to out. A mesh has at most wire.MaxSchedules.
func (c *Collector) collectSchedules(out chan<- prometheus.Metric) {
	ctx, cancel := context.WithTimeout(context.Background(), gatherTimeout)
	defer cancel()
	var q wire.SchedulesRequest
	for {
		page, err := mesh.Call(ctx, c.nc, wire.OpSchedules, q)
		if err != nil {
			c.log.Warn("failed to collect the schedules", "error", err)
			return
		}
		for i := range page.Schedules {
			s := &page.Schedules[i]
			out <- prometheus.MustNewConstMetric(skippedTicks, prometheus.CounterValue, float64(s.Skipped), s.Name)
			emitTime(out, lastSkip, s.LastSkipped.UnixMilli(), s.Name)
			emitTime(out, lastTickError, s.LastErrorAt.UnixMilli(), s.Name)
			q.After = s.Name
		}
		if !page.More {
			return
		}
	}
}
