package dlq

import (
	"cmp"
	"maps"
	"time"

	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/scope"
)

// redriveGap is the longest pause between two batches of a redrive that counts as in progress.
const redriveGap = 3 * time.Second

// redrives holds when each unfinished redrive of a shard had its latest batch, by the execution that it selects. The key is ""
// for one that can select any. The zero value is empty.
type redrives struct{ latest map[string]time.Time }

// note records a batch that is not the last of its redrive.
func (rs *redrives) note(s wire.DLQSelector) {
	execution := cmp.Or(s.Execution, scope.ExecutionOf(s.Queue))
	if _, isInAll := scope.RouteOfAllExecutions(s.Queue); isInAll {
		execution = s.Execution
	} else if execution == "" && s.Queue+s.Topic != "" {
		return
	}
	if rs.latest == nil {
		rs.latest = make(map[string]time.Time)
	}
	maps.DeleteFunc(rs.latest, func(_ string, at time.Time) bool { return time.Since(at) > redriveGap })
	rs.latest[execution] = time.Now()
}

// covers reports whether a redrive in progress may select dead letters of an execution.
func (rs *redrives) covers(execution string) bool {
	return time.Since(rs.latest[execution]) <= redriveGap || time.Since(rs.latest[""]) <= redriveGap
}
