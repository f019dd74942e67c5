package ledger

import (
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// aggregateSweepInterval is the least time for which a route must be unused before it loses its aggregate.
const aggregateSweepInterval = int64(15 * time.Minute)

// otherAggregate receives the counters of the aggregates that were deleted.
var otherAggregate = scope.ScopedName("", wire.OtherRoutes)

// aggregateSweeper bounds the number of aggregates, which hold the counters of a route's deleted queues. It merges none
// until there are more than wire.MaxStatsRoutes, because up to that number reconciliation compares each route's
// counters between ledgers.
type aggregateSweeper struct {
	used    map[string]bool // the aggregates that have received counters since sweptAt
	sweptAt int64
}

// sweep records the queues that are about to be deleted, and returns the aggregates to delete with them.
func (a *aggregateSweeper) sweep(s *state, deleted []string) (idle []string) {
	if len(deleted) == 0 {
		return nil
	}
	previous := a.used
	isDue := previous == nil || s.time-a.sweptAt >= aggregateSweepInterval
	if isDue {
		a.used, a.sweptAt = map[string]bool{otherAggregate: true}, s.time
	}
	for _, name := range deleted {
		if !scope.IsAggregate(name) {
			a.used[scope.AggregateName(name)] = true
		}
	}
	if !isDue || previous == nil {
		return nil
	}
	var all []string
	for name := range s.queues {
		if scope.IsAggregate(name) {
			all = append(all, name)
		} else {
			previous[scope.AggregateName(name)] = true
		}
	}
	for _, name := range all {
		if len(all) > wire.MaxStatsRoutes && !previous[name] {
			idle = append(idle, name)
		}
	}
	return idle
}

// deletionOf returns the record that deletes a queue or an aggregate, and adds its counters to an aggregate.
func deletionOf(q *Queue) record {
	r := record{kind: kindDeleteQueue, name: q.Name, dest: otherAggregate, counts: (*counters)(q.Counters.All())}
	if !scope.IsAggregate(q.Name) {
		r.dest, r.owner = scope.AggregateName(q.Name), q.owner
	}
	return r
}
