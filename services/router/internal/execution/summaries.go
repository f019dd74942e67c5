package execution

import (
	"cmp"
	"iter"
	"maps"
	"slices"
	"time"
	"unique"

	"github.com/waybill-mq/waybill/internal/shard/quota"
	"github.com/waybill-mq/waybill/internal/storage/packed"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
)

const (
	// defaultRetention is how long an ended execution is kept.
	defaultRetention = 24 * time.Hour
	// MinRetention applies to the id even after an eviction or a prune. It outlasts the execution's deduplication ids, repeated start
	// requests, and the requests that remove its messages, which must not affect a new execution with the same id.
	MinRetention = protocol.DedupWindow + 10*time.Second
	// storageDivisor limits the summaries in the ledger to an eighth of the storage quota.
	storageDivisor = 8
)

// SummaryBytes returns the memory for the summaries of a mesh whose routers have the given memory limit, or 0 if that
// is unknown.
func SummaryBytes(memoryLimit int64) int64 {
	const most = 128 << 20
	return min(cmp.Or(memoryLimit/16, most), most)
}

// retention returns how long r is kept after its end.
func (r *run) retention() time.Duration {
	return cmp.Or(time.Duration(r.RetentionMs)*time.Millisecond, defaultRetention)
}

// keptSince returns when the retention of r, which has a summary, has begun, in Unix milliseconds.
func (r *run) keptSince() int64 { return max(r.Ended, r.Expired) }

// keptUntil returns when the retention of r, which has a summary, ends, in Unix milliseconds.
func (r *run) keptUntil() int64 { return r.keptSince() + r.retention().Milliseconds() }

// hasPurged reports whether r, which has a summary, has sent or will send requests that delete messages.
func (r *run) hasPurged() bool {
	return r.State == protocol.ExecutionCancelled || r.ItemCounts[""][1] > 0
}

// summaries indexes the summaries in the ledger. An execution counts toward its user's share until it moves to the history or
// is evicted. It is evicted when its retention has passed, when it is pruned, or when the share is full and the mesh has no
// history. It then loses its input, result and skipped dead letters, and its id as soon as MinRetention allows. A full share
// loses all skipped dead letters first. Times are clock.Clock values.
//
// A busy shard can have hundreds of thousands of summaries, so none is an object that the garbage collector must visit.
type summaries struct {
	byApplication map[string]*summaryGroup // none is empty
	shares        map[string]*share        // by user; none is empty
	evictions     clock.Alarms[summaryKey] // the end of the retention of those in a share
	evicted       clock.Timers[expiry]     // one for each of the others
	cohorts       cohorts
	usage         wire.Usage // of all shares
	bytes         int64      // the memory of all summaries, including the evicted ones
	added         int64      // orders the summaries that have ended in the same millisecond
	isPruned      bool       // no share has grown since all were found to fit
}

// summaryGroup holds the summaries of one application, by execution.
type summaryGroup struct {
	application string
	members     packed.Map[summary]
}

type summaryKey struct {
	group *summaryGroup
	id    packed.ID
}

func (k summaryKey) get() *summary { return k.group.members.Get(k.id) }

// share holds one user's summaries, ordered by their end.
type share struct {
	user        string
	order       clock.Alarms[summaryKey]
	withSkips   clock.Alarms[summaryKey] // those whose skipped dead letters are kept
	nextWarning int64                    // the earliest time for the next warning about an eviction
	usage       wire.Usage
}

// A pointer to a summary is valid until another one is added or removed.
type summary struct {
	key     summaryKey
	state   unique.Handle[protocol.ExecutionState]
	started int64 // Unix milliseconds
	ended   int64 // likewise; see run.keptSince

	usage      wire.Usage
	memory     int64      // its part of summaries.bytes once it is evicted
	freeableAt int64      // when the id may be used again
	share      *share     // nil once it is evicted
	cohort     *cohort    // nil unless it can move to the history
	skipUsage  wire.Usage // the part of usage that the skipped dead letters take
	keepsSkips bool       // it is in share.withSkips
	hasSkips   bool       // the DLQ shard may still hold the dead letters of skipped items
	hasPurged  bool       // see run.hasPurged
}

func (s *summary) execution() string {
	id, _ := s.key.group.members.Content(s.key.id)
	return string(id)
}

func (s *summary) labels() string {
	_, labels := s.key.group.members.Content(s.key.id)
	return string(labels)
}

// expiry is the time at which the id of an evicted summary is next considered for reuse.
type expiry struct {
	at  int64
	key summaryKey
}

// Before orders expiries by their time.
func (e expiry) Before(other expiry) bool { return e.at < other.at }

// find returns r's summary, or nil.
func (ss *summaries) find(r *run) *summary {
	if g := ss.byApplication[r.Application]; g != nil {
		return g.members.Get(packed.IDOf(r.id))
	}
	return nil
}

// of iterates over the summaries of the given applications, or all if there are none. They may change meanwhile.
func (ss *summaries) of(applications []string) iter.Seq[*summary] {
	if len(applications) == 0 {
		applications = slices.Collect(maps.Keys(ss.byApplication))
	}
	return func(yield func(*summary) bool) {
		for _, application := range applications {
			for _, s := range cmp.Or(ss.byApplication[application], &summaryGroup{}).members.All() {
				if !yield(s) {
					return
				}
			}
		}
	}
}

// add adds r to its user's share.
func (ss *summaries) add(r *run, usage wire.Usage, now *clock.Tick) {
	if ss.byApplication == nil {
		ss.byApplication, ss.shares = make(map[string]*summaryGroup), make(map[string]*share)
	}
	if ss.byApplication[r.Application] == nil {
		ss.byApplication[r.Application] = &summaryGroup{application: r.Application}
	}
	if ss.shares[r.User] == nil {
		ss.shares[r.User] = &share{user: r.User}
	}
	key, sh := summaryKey{ss.byApplication[r.Application], packed.IDOf(r.id)}, ss.shares[r.User]
	s := summary{key: key, started: r.Started, usage: usage, freeableAt: now.Now + int64(MinRetention), share: sh}
	if r.State == protocol.ExecutionSucceeded && !r.hasPurged() { // a previous owner's wait counts
		s.freeableAt -= max(0, now.Wall-r.Ended*int64(time.Millisecond))
	}
	ss.added++
	position := r.keptSince()*int64(time.Millisecond) + ss.added%int64(time.Millisecond)
	sh.order.Set(key, position)
	if s.hasSkips = r.ItemCounts[""][1] > 0 && !r.KeepsDeadLetters; s.hasSkips {
		s.keepsSkips, s.skipUsage = true, r.SkippedUsage
		sh.withSkips.Set(key, position)
	}
	key.group.members.Put(r.id, []byte(r.Labels), s)
	sh.usage, ss.usage, ss.bytes, ss.isPruned = sh.usage.Add(usage), ss.usage.Add(usage), ss.bytes+usage.Memory, false
	ss.update(r, now)
}

// update applies a change of r's state or end time.
func (ss *summaries) update(r *run, now *clock.Tick) {
	s := ss.find(r)
	if s == nil {
		return
	}
	s.ended, s.hasPurged = r.keptSince(), r.hasPurged()
	if s.state = unique.Make(r.State); s.share != nil {
		age := now.Wall - r.keptSince()*int64(time.Millisecond)
		ss.evictions.Set(s.key, now.Now+int64(r.retention())-age)
	}
}

// firstExcess returns the oldest summary of the user that holds most, preferring those with skipped dead letters. It returns
// nil if the summaries fit into room. With onlySkips, it ignores the summaries that have none.
func (ss *summaries) firstExcess(room wire.Usage, now int64, onlySkips bool) *summary {
	_, isFull := quota.Exceeded(ss.usage, room)
	if ss.isPruned = !isFull; ss.isPruned {
		return nil
	}
	var evictable []*share
	var total wire.Usage
	for _, sh := range ss.shares {
		// The newest result stays long enough to be read, however large it is, and displaces no other.
		if sh.order.Len() > 1 || sh.withSkips.Len() > 0 || sh.order.First().get().freeableAt <= now {
			evictable, total = append(evictable, sh), total.Add(sh.usage)
		}
	}
	size, isFull := quota.Exceeded(total, room)
	if onlySkips {
		evictable = slices.DeleteFunc(evictable, func(sh *share) bool { return sh.withSkips.Len() == 0 })
		ss.isPruned = len(evictable) == 0
	}
	if !isFull || len(evictable) == 0 {
		return nil
	}
	return slices.MaxFunc(evictable, func(a, b *share) int {
		return cmp.Or(cmp.Compare(size(a.usage), size(b.usage)), cmp.Compare(b.candidates().Next(), a.candidates().Next()))
	}).candidates().First().get()
}

// candidates returns the summaries that lose something first if the share is full.
func (sh *share) candidates() *clock.Alarms[summaryKey] {
	if sh.withSkips.Len() > 0 {
		return &sh.withSkips
	}
	return &sh.order
}

// free subtracts a part of s's usage.
func (ss *summaries) free(s *summary, usage wire.Usage) {
	freed := wire.Usage{Memory: -usage.Memory, Storage: -usage.Storage}
	s.usage, s.share.usage, ss.usage = s.usage.Add(freed), s.share.usage.Add(freed), ss.usage.Add(freed)
}

// evictSkips ends the retention of s's skipped dead letters, and reports whether it had any.
func (ss *summaries) evictSkips(s *summary) bool {
	if !s.keepsSkips {
		return false
	}
	s.share.withSkips.Remove(s.key)
	s.keepsSkips, ss.bytes = false, ss.bytes-s.skipUsage.Memory
	ss.free(s, s.skipUsage)
	return true
}

// evict removes s from its share. takeFreeable returns it once its id may be freed.
func (ss *summaries) evict(s *summary) {
	ss.leaveShare(s)
	ss.evicted.Add(expiry{s.freeableAt, s.key})
}

func (ss *summaries) leaveShare(s *summary) {
	ss.cohorts.remove(s)
	ss.evictSkips(s)
	s.memory = s.usage.Memory
	ss.free(s, s.usage)
	s.share.order.Remove(s.key)
	if s.share.order.Len() == 0 {
		delete(ss.shares, s.share.user)
	}
	s.share = nil
	ss.evictions.Remove(s.key)
}

// takeFreeable returns an evicted summary whose id may be freed, or nil. The caller must remove it, or add a new expiry.
func (ss *summaries) takeFreeable(now int64) *summary {
	for len(ss.evicted) > 0 && ss.evicted[0].at <= now {
		s := ss.evicted.RemoveFirst().key.get()
		if s.freeableAt <= now {
			return s
		}
		ss.evicted.Add(expiry{s.freeableAt, s.key}) // clearSkips has postponed it
	}
	return nil
}

// keepsSkips reports whether an execution has a summary whose skipped dead letters are not evicted.
func (ss *summaries) keepsSkips(r *run) bool {
	s := ss.find(r)
	return s != nil && s.keepsSkips
}

// hasExpiredSkips reports whether an execution's skipped dead letters are evicted, and have yet to be deleted.
func (ss *summaries) hasExpiredSkips(r *run) bool {
	s := ss.find(r)
	return s != nil && !s.keepsSkips && s.hasSkips
}

// clearSkips records that deletion. The id stays in use until a delayed copy of the request has expired.
func (ss *summaries) clearSkips(r *run, now int64) {
	s := ss.find(r)
	s.hasSkips, s.freeableAt = false, now+int64(MinRetention)
}

// remove deletes a summary that has left its share, and has no expiry.
func (ss *summaries) remove(s *summary) {
	ss.bytes -= s.memory
	g := s.key.group
	g.members.Delete(s.key.id)
	if g.members.Len() == 0 {
		delete(ss.byApplication, g.application)
	}
}
