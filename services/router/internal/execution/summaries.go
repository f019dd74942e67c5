package execution

import (
	"cmp"
	"container/list"
	"iter"
	"maps"
	"slices"
	"time"
	"unique"

	"github.com/waybill-mq/waybill/internal/shard/quota"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/shard/clock"
)

const (
	// defaultRetention is how long an ended execution is kept, if there is room for it.
	defaultRetention = 24 * time.Hour
	// minRetention applies to the id even without room. It outlasts the execution's deduplication ids, repeated start
	// requests, and the requests that remove its messages, which must not affect a new execution with the same id.
	minRetention = protocol.DedupWindow + 10*time.Second
	// storageDivisor limits the ended executions to an eighth of the storage quota.
	storageDivisor = 8
)

// SummaryBytes returns the memory for the summaries of a mesh whose routers have the given memory limit, or 0 if that
// is unknown.
func SummaryBytes(memoryLimit int64) int64 {
	const most = 128 << 20
	return min(cmp.Or(memoryLimit/16, most), most)
}

// listing holds the fields of an execution by which listings select and sort.
type listing struct {
	Execution   string
	Application string
	State       protocol.ExecutionState
	started     int64
}

func (r *run) listed() listing { return listing{r.id, r.Application, r.State, r.Started} }

// retention returns how long r is kept after its end.
func (r *run) retention() time.Duration {
	return cmp.Or(time.Duration(r.RetentionMs)*time.Millisecond, defaultRetention)
}

// keptSince returns when the retention of r, which has a summary, has begun, in Unix milliseconds.
func (r *run) keptSince() int64 { return max(r.Ended, r.Expired) }

// summaries decides how long the executions that have a summary are kept. An execution counts toward its user's share
// until it is evicted, because its retention has passed or the share is full. It then loses its input, result and
// skipped dead letters, and its id as soon as minRetention allows. A full share loses all skipped dead letters first.
// Times are clock.Clock values.
//
// A busy shard has hundreds of thousands of evicted summaries, and every garbage collection follows each pointer to or
// from them. Each is therefore in only one map and one heap.
type summaries struct {
	byApplication map[string]map[string]*summary // by application and id; none is empty
	shares        map[string]*share              // by user; none is empty
	evictions     clock.Alarms[*summary]         // the end of the retention of those in a share
	evicted       clock.Timers[expiry]           // one for each of the others
	usage         wire.Usage                     // of all shares
	bytes         int64                          // the memory of all summaries, including the evicted ones
	isPruned      bool                           // no share has grown since all were found to fit
}

// share holds one user's summaries, oldest first.
type share struct {
	user        string
	order       list.List
	withSkips   list.List // those whose skipped dead letters are kept
	nextWarning int64     // the earliest time for the next warning about an eviction
	usage       wire.Usage
}

type summary struct {
	listing

	ended      int64 // Unix milliseconds
	usage      wire.Usage
	memory     int64  // its part of summaries.bytes once it is evicted
	freeableAt int64  // when the id may be used again
	share      *share // nil once it is evicted
	position   *list.Element
	skips      *list.Element // in share.withSkips, or nil
	skipUsage  wire.Usage    // the part of usage that the skipped dead letters take
	hasSkips   bool          // the DLQ shard may still hold the dead letters of skipped items
}

// expiry is the time at which the id of an evicted summary is next considered for reuse.
type expiry struct {
	at      int64
	summary *summary
}

// Before orders expiries by their time.
func (e expiry) Before(other expiry) bool { return e.at < other.at }

// find returns r's summary, or nil.
func (ss *summaries) find(r *run) *summary { return ss.byApplication[r.Application][r.id] }

// of iterates over the summaries of the given applications, or all if there are none. They may change meanwhile.
func (ss *summaries) of(applications []string) iter.Seq[*summary] {
	if len(applications) == 0 {
		applications = slices.Collect(maps.Keys(ss.byApplication))
	}
	return func(yield func(*summary) bool) {
		for _, application := range applications {
			for _, s := range ss.byApplication[application] {
				if !yield(s) {
					return
				}
			}
		}
	}
}

// add adds r as its user's newest summary.
func (ss *summaries) add(r *run, usage wire.Usage, now *clock.Tick) {
	if ss.byApplication == nil {
		ss.byApplication, ss.shares = make(map[string]map[string]*summary), make(map[string]*share)
	}
	if ss.byApplication[r.Application] == nil {
		ss.byApplication[r.Application] = make(map[string]*summary)
	}
	if ss.shares[r.User] == nil {
		ss.shares[r.User] = &share{user: r.User}
	}
	s := &summary{listing: r.listed(), ended: r.keptSince(), usage: usage, freeableAt: now.Now + int64(minRetention), share: ss.shares[r.User]}
	s.Application = unique.Make(r.Application).Value()
	s.position, s.share.usage = s.share.order.PushBack(s), s.share.usage.Add(usage)
	if s.hasSkips = r.ItemCounts[""][1] > 0 && !r.KeepsDeadLetters; s.hasSkips {
		s.skips, s.skipUsage = s.share.withSkips.PushBack(s), r.SkippedUsage
	}
	ss.byApplication[r.Application][r.id], ss.isPruned = s, false
	ss.usage, ss.bytes = ss.usage.Add(usage), ss.bytes+usage.Memory
	ss.update(r, now)
}

// sort orders the shares after their summaries were restored.
func (ss *summaries) sort() {
	for _, s := range slices.SortedFunc(ss.of(nil), func(a, b *summary) int { return cmp.Compare(a.ended, b.ended) }) {
		s.share.order.MoveToBack(s.position)
		if s.skips != nil {
			s.share.withSkips.MoveToBack(s.skips)
		}
	}
}

// update applies a change of r's state or end time.
func (ss *summaries) update(r *run, now *clock.Tick) {
	s := ss.find(r)
	if s == nil {
		return
	}
	if s.State = r.State; s.share != nil {
		age := now.Wall - r.keptSince()*int64(time.Millisecond)
		ss.evictions.Set(s, now.Now+int64(r.retention())-age)
	}
}

// firstExcess returns the oldest summary of the user that holds most, preferring those with skipped dead letters. It returns
// nil if the summaries fit into room.
func (ss *summaries) firstExcess(room wire.Usage, now int64) *summary {
	_, isFull := quota.Exceeded(ss.usage, room)
	if ss.isPruned = !isFull; ss.isPruned {
		return nil
	}
	var evictable []*share
	var total wire.Usage
	for _, sh := range ss.shares {
		// The newest result stays long enough to be read, however large it is, and displaces no other.
		if sh.order.Len() > 1 || sh.withSkips.Len() > 0 || sh.oldest().freeableAt <= now {
			evictable, total = append(evictable, sh), total.Add(sh.usage)
		}
	}
	size, isFull := quota.Exceeded(total, room)
	if !isFull {
		return nil
	}
	return slices.MaxFunc(evictable, func(a, b *share) int {
		return cmp.Or(cmp.Compare(size(a.usage), size(b.usage)), cmp.Compare(b.oldest().ended, a.oldest().ended))
	}).oldest()
}

func (sh *share) oldest() *summary {
	s, _ := cmp.Or(sh.withSkips.Front(), sh.order.Front()).Value.(*summary)
	return s
}

// free subtracts a part of s's usage.
func (ss *summaries) free(s *summary, usage wire.Usage) {
	freed := wire.Usage{Memory: -usage.Memory, Storage: -usage.Storage}
	s.usage, s.share.usage, ss.usage = s.usage.Add(freed), s.share.usage.Add(freed), ss.usage.Add(freed)
}

// evictSkips ends the retention of s's skipped dead letters, and reports whether it had any.
func (ss *summaries) evictSkips(s *summary) bool {
	if s.skips == nil {
		return false
	}
	s.share.withSkips.Remove(s.skips)
	s.skips, ss.bytes = nil, ss.bytes-s.skipUsage.Memory
	ss.free(s, s.skipUsage)
	return true
}

// evict removes s from its share. takeFreeable returns it once its id may be freed.
func (ss *summaries) evict(s *summary) {
	ss.evictSkips(s)
	s.memory = s.usage.Memory
	ss.free(s, s.usage)
	s.share.order.Remove(s.position)
	if s.share.order.Len() == 0 {
		delete(ss.shares, s.share.user)
	}
	s.share, s.position = nil, nil
	ss.evictions.Remove(s)
	ss.evicted.Add(expiry{s.freeableAt, s})
}

// takeFreeable returns an evicted summary whose id may be freed, or nil. The caller must remove it, or add a new expiry.
func (ss *summaries) takeFreeable(now int64) *summary {
	for len(ss.evicted) > 0 && ss.evicted[0].at <= now {
		s := ss.evicted.RemoveFirst().summary
		if s.freeableAt <= now {
			return s
		}
		ss.evicted.Add(expiry{s.freeableAt, s}) // clearSkips has postponed it
	}
	return nil
}

// keepsSkips reports whether an execution has a summary whose skipped dead letters are not evicted.
func (ss *summaries) keepsSkips(r *run) bool {
	s := ss.find(r)
	return s != nil && s.skips != nil
}

// hasExpiredSkips reports whether an execution's skipped dead letters are evicted, and have yet to be deleted.
func (ss *summaries) hasExpiredSkips(r *run) bool {
	s := ss.find(r)
	return s != nil && s.skips == nil && s.hasSkips
}

// clearSkips records that deletion. The id stays in use until a delayed copy of the request has expired.
func (ss *summaries) clearSkips(r *run, now int64) {
	s := ss.find(r)
	s.hasSkips, s.freeableAt = false, now+int64(minRetention)
}

// remove deletes an evicted summary that takeFreeable has returned.
func (ss *summaries) remove(s *summary) {
	ss.bytes -= s.memory
	delete(ss.byApplication[s.Application], s.Execution)
	if len(ss.byApplication[s.Application]) == 0 {
		delete(ss.byApplication, s.Application)
	}
}
