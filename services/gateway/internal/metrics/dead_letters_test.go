package metrics

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/waybill-mq/waybill/internal/telemetry/latency"
	"github.com/waybill-mq/waybill/internal/wire"
)

func TestDeadLetterTimes_ReportOnlyNewDeadLetters(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var d deadLetterTimes
		for _, step := range []struct {
			name       string
			after      time.Duration
			counts     map[string]uint64
			isComplete bool
			want       string
		}{
			{"start during a failover", 0, nil, false, ""},
			{"old dead letters", 0, map[string]uint64{"old": 5}, true, ""},
			{"failover", 0, nil, false, ""},
			{"new route", 0, map[string]uint64{"old": 5, "new": 1}, true, "new"},
			{"idle route", latency.IdleTimeout, map[string]uint64{"old": 6, "new": 1}, true, "old"},
			{"route without a series", time.Minute, map[string]uint64{"old": 6, "surplus": 1}, true, wire.OtherRoutes + " old"},
			{"deleted queue", latency.IdleTimeout, map[string]uint64{"old": 2}, true, ""},
		} {
			<-time.After(step.after)
			routes := map[string]map[string]uint64{}
			for route, n := range step.counts {
				routes[route] = map[string]uint64{wire.CountDeadLettered: n}
			}
			complete := map[string]bool{routerService: step.isComplete, "retry": true, "dlq": true}
			times := d.observe([]wire.Stats{{Routes: routes}}, complete, func(route string) bool { return route != "surplus" })
			if got := strings.Join(slices.Sorted(maps.Keys(times)), " "); got != step.want {
				t.Errorf("%s: got the routes %q, want %q", step.name, got, step.want)
			}
		}
	})
}
