package declarations

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
)

// OverrideWarnings describes the rate limits among a route's stored options that do not simply replace a stage's. The
// option that an application's code calls rate_limit is route_rate_limit in the mesh.
func (m *Manager) OverrideWarnings(queue string, stored protocol.QueueOptions) []string {
	return rateOverrideWarnings(affectedStages(m.Config.Current().Declarations(), queue), stored)
}

func rateOverrideWarnings(stages wire.Declarations, stored protocol.QueueOptions) (warnings []string) {
	if len(stages) > 0 && stored.RateLimit != "" {
		first := slices.Min(slices.Collect(maps.Keys(stages)))
		warnings = append(warnings, fmt.Sprintf("rate_limit applies to each execution separately, and does not replace the rate limit of stage %s "+
			"across executions (%s): to change that, set route_rate_limit (--route-rate-limit) and reset rate_limit",
			first, cmp.Or(stored.RouteRateLimit, stages[first].Applied.RouteRateLimit, protocol.RateLimitNone)))
	}
	if len(stages) > 1 && stored.RouteRateLimit.IsLimited() {
		warnings = append(warnings, fmt.Sprintf("the executions of all %d declarations of this stage share one route_rate_limit (see `waybill queue stages`)", len(stages)))
	}
	return warnings
}

// splitRateWarnings returns a warning for each rate-limited stage that w declares for several patterns of executions.
func splitRateWarnings(w *wire.Declarer) (warnings []string) {
	patterns := map[string]int{}
	for key, o := range w.Queues {
		if o.RouteRateLimit.IsLimited() {
			patterns[wire.DeclarationKey(queueOf(key))]++
		}
	}
	for _, stage := range slices.Sorted(maps.Keys(patterns)) {
		if n := patterns[stage]; n > 1 {
			warnings = append(warnings, fmt.Sprintf("%s: the rate limit applies separately to each of the user's %d patterns of executions: "+
				"for one limit, start all executions within one pattern", stage, n))
		}
	}
	return warnings
}
