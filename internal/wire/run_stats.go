package wire

import (
	"cmp"
	"maps"
	"slices"
)

// MaxStatsApplications is the maximum number of applications that a router lists in Stats.Runs.
const MaxStatsApplications = 256

// RunStats describes the executions of one application. The times are in Unix milliseconds, and 0 if there is none.
type RunStats struct {
	Open    int64 `json:"open,omitempty"`
	Running int64 `json:"running,omitempty"`
	// Resumable is the number of failed executions that a redrive or a skip can still resume.
	Resumable int64 `json:"resumable,omitempty"`
	// NextExpiry is the earliest time at which one of them stops being resumable.
	NextExpiry int64 `json:"next_expiry,omitempty"`
	// LastFailure is when an execution last failed or was cancelled at its deadline.
	LastFailure int64 `json:"last_failure,omitempty"`
}

// RunsByApplication maps the name of an application to its RunStats. Executions without an application have the key "".
type RunsByApplication map[string]RunStats

// Add merges s into the entry of an application, or into that of OtherRoutes if limit applications already have one.
func (all RunsByApplication) Add(application string, s RunStats, limit int) {
	if _, ok := all[application]; !ok && len(all) >= limit {
		application = OtherRoutes
	}
	sum := all[application]
	all[application] = RunStats{
		Open: sum.Open + s.Open, Running: sum.Running + s.Running, Resumable: sum.Resumable + s.Resumable,
		NextExpiry:  min(cmp.Or(sum.NextExpiry, s.NextExpiry), cmp.Or(s.NextExpiry, sum.NextExpiry)),
		LastFailure: max(sum.LastFailure, s.LastFailure),
	}
}

// Merge adds each entry of other. It does so in the order of their names, so that the same applications fit into limit each time.
func (all RunsByApplication) Merge(other RunsByApplication, limit int) {
	for _, application := range slices.Sorted(maps.Keys(other)) {
		all.Add(application, other[application], limit)
	}
}
