package dlq

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// redrives holds when each unfinished redrive of a shard had its latest batch, by the execution and the application that it
// selects. Either is "" if the redrive can select any. The zero value is empty.
type redrives struct{ latest map[parent]time.Time }

// note records a batch that is not the last of its redrive.
func (rs *redrives) note(s wire.DLQSelector) {
	execution := cmp.Or(s.Execution, scope.ExecutionOf(s.Queue))
	if _, isInAll := scope.RouteOfAllExecutions(s.Queue); isInAll {
		execution = s.Execution
	} else if execution == "" && s.Queue+s.Topic != "" {
		return
	}
	if rs.latest == nil {
		rs.latest = make(map[parent]time.Time)
	}
	maps.DeleteFunc(rs.latest, func(_ parent, at time.Time) bool { return time.Since(at) > wire.RedriveGap })
	rs.latest[parent{execution: execution, application: cmp.Or(s.Applications...)}] = time.Now()
}

// covers reports whether a redrive in progress may select dead letters of an execution, which has the given queues.
func (rs *redrives) covers(execution string, queues []*ledger.Queue) bool {
	isActive := func(application string) bool {
		return time.Since(rs.latest[parent{execution: execution, application: application}]) <= wire.RedriveGap ||
			time.Since(rs.latest[parent{application: application}]) <= wire.RedriveGap
	}
	return isActive("") || slices.ContainsFunc(queues, func(q *ledger.Queue) bool { return isActive(scope.ApplicationOf(q.Name)) })
}
