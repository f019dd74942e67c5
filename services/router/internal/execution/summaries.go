package execution

import (
	"cmp"
	"slices"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
)

const (
	// retention is how long the summary of an execution is kept, if there is room for it.
	retention = 24 * time.Hour
	// minRetention applies even without room. It outlasts the execution's deduplication ids and the requests that
	// remove its messages, which must not affect a new execution with the same id.
	minRetention = protocol.DedupWindow + 10*time.Second
)

// SummaryBytes returns the memory for the summaries of a mesh whose routers have the given memory limit, or 0 if that
// is unknown.
func SummaryBytes(memoryLimit int64) int64 {
	const most = 128 << 20
	return min(cmp.Or(memoryLimit/16, most), most)
}

// listing holds the fields of an execution by which listings select and sort.
type listing struct {
	Execution string
	State     protocol.ExecutionState
	started   int64
}

func (r *run) listed() listing { return listing{r.id, r.State, r.Started} }

// summaries lists the executions that have a summary, in the order of their expiry.
type summaries struct {
	list  []summary
	bytes int64
}

type summary struct {
	listing
	ended   int64 // Unix milliseconds
	addedAt int64 // a clock.Clock value
	size    int   // of the record
}

func (s *summary) memory() int64 { return int64(s.size + len(s.Execution) + ledger.MemoryPerMetadata) }

func (ss *summaries) add(r *run, size int, now int64) {
	if !isDiagnostic(r.id) {
		s := summary{r.listed(), r.Ended, now, size}
		ss.list, ss.bytes = append(ss.list, s), ss.bytes+s.memory()
	}
}

func (ss *summaries) update(r *run) {
	if i := slices.IndexFunc(ss.list, func(s summary) bool { return s.Execution == r.id }); i >= 0 {
		ss.list[i].listing = r.listed()
	}
}

func (ss *summaries) sort() {
	slices.SortFunc(ss.list, func(a, b summary) int { return cmp.Compare(a.ended, b.ended) })
}

// takeExpired removes the first summary if it is too old or the summaries exceed maxBytes.
func (ss *summaries) takeExpired(now *clock.Tick, maxBytes int64) (s summary, ok bool) {
	if len(ss.list) == 0 || now.Now-ss.list[0].addedAt < int64(minRetention) {
		return s, false
	}
	if s = ss.list[0]; ss.bytes <= maxBytes && now.Wall-s.ended*int64(time.Millisecond) < int64(retention) {
		return s, false
	}
	ss.list[0], ss.list, ss.bytes = summary{}, ss.list[1:], ss.bytes-s.memory()
	if len(ss.list) == 0 {
		ss.list = nil
	}
	return s, true
}
