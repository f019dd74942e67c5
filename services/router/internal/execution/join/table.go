// Package join holds a message until a set of other messages and their descendants have finished, and keeps their
// results for it (docs/design/runs.md#joins).
//
// No count is stored. A member is pending while the ledger has an entry for it: the message itself, or a record that
// stands for it. A Table counts those entries when the shard opens, and then follows every staged change.
package join

import (
	"context"
	"log/slog"
	"slices"
	"strings"

	"github.com/waybill-mq/waybill/internal/shard/shardhost"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/scope"
	"github.com/waybill-mq/waybill/services/router/internal/clock"
	"github.com/waybill-mq/waybill/services/router/internal/shardenv"
)

// The first small results of a join stay in the body cache, so that a small join needs no read from the log.
const (
	maxCachedResults     = 64
	maxCachedResultBytes = 4 << 10
)

// Table holds the joins of one shard. Methods that take a context wait for the shard's goroutine and must not be called
// on it. All other methods must.
type Table struct {
	Clock  *clock.Tick
	Log    *slog.Logger
	Ledger *ledger.Ledger
	Reader *shardhost.Reader
	Stores Stores
	Shard  Shard
	Users  shardenv.Users

	groups   map[string]*group // by execution
	schedule schedule
}

// Stores is the part of stores.Set that a Table uses.
type Stores interface {
	Membership(e *ledger.Entry) message.Membership
}

// Shard is the part of a router shard that a Table uses.
type Shard interface {
	// Call runs f on the shard's goroutine and waits until done is called.
	Call(ctx context.Context, f func(done func())) error
	// CheckOwner returns FORBIDDEN unless a user may use an execution.
	CheckOwner(execution string, u *wire.User) error
	// IsDiscarding reports whether an execution has ended for good or cannot succeed.
	IsDiscarding(execution string) bool
	// OmitsResults reports whether results for an execution's final stage were not kept.
	OmitsResults(execution string) bool
	// Release stages the message of a join in the ledger.
	Release(queueName string, m *message.Message) error
}

// group holds the joins of one execution.
type group struct {
	execution string
	joins     joinIndex
	failing   joinSet // those with failed members
	recounted joinSet // those whose count of skipped items has not reached their outer joins; see sumSkips
	held      queueCounts
	ready     int // the number of joins for which isReady is true
}

// join is the state of one join, including the changes that are not committed yet.
type join struct {
	group  *group
	number uint64

	queue     string        // of the join's message
	consumers int           // entries that are or stand for that message
	isCreated bool          // it has had a consumer since the shard opened
	isWaiting bool          // that message is held
	held      *ledger.Entry // nil unless it is held and committed

	pending queueCounts // members that have neither finished nor failed
	waits   int         // awaited signals
	signal  uint32      // the position, from 1, of the signal that has arrived among the awaited names; otherwise 0
	failed  int64
	skipped int64 // includes the inner joins that were released

	outer *join // waits for the held message; nil unless held is set
	// innerSkipped is the sum of reportedSkipped over the waiting inner joins. See sumSkips.
	innerSkipped, reportedSkipped int64

	records     int             // results and skip counts
	resultCount int             // includes uncommitted results
	results     []*ledger.Entry // oldest first
	resultUsage wire.Usage
	skipCounts  []*ledger.Entry

	isReady     bool // it is waiting, and has no member left
	isScheduled bool
}

// queueCounts counts entries by queue, sorted by name. It omits counts of 0.
type queueCounts []queueCount

type queueCount struct {
	queue string
	n     int64
}

func (c *queueCounts) search(queueName string) (index int, found bool) {
	return slices.BinarySearchFunc(*c, queueName, func(q queueCount, name string) int { return strings.Compare(q.queue, name) })
}

func (c *queueCounts) add(queueName string, n int64) {
	switch i, found := c.search(queueName); {
	case !found:
		*c = slices.Insert(*c, i, queueCount{queueName, n})
	case (*c)[i].n+n == 0:
		*c = slices.Delete(*c, i, i+1)
	default:
		(*c)[i].n += n
	}
}

// entry describes a ledger entry, which may be uncommitted.
type entry struct {
	message.Membership
	queue string
	kind  ledger.RecordKind // 0 for a message
	value int64
	// generation is ledger.Record.Generation.
	generation uint32
}

// Open counts the ledger's entries. It must be called before any entry is added or removed.
func (t *Table) Open() {
	t.groups = make(map[string]*group)
	for e := range t.Ledger.Scan() {
		if !e.Decided {
			t.count(t.describe(e), 1)
		}
	}
	for e := range t.Ledger.Records() {
		t.count(t.describe(e), 1)
		t.index(e)
	}
	t.Ledger.Observe(t)
}

func (t *Table) describe(e *ledger.Entry) entry {
	return entry{t.Ledger.Membership(e), e.Queue.Name, e.RecordKind(), e.Due, e.Generation}
}

// Entering implements ledger.Observer.
func (t *Table) Entering(m *message.Message, meta *message.Meta) {
	t.count(entry{m.Membership, meta.Queue, ledger.RecordKind(meta.RecordKind), meta.Due, meta.Generation}, 1)
}

// Leaving implements ledger.Observer.
func (t *Table) Leaving(e *ledger.Entry, _ ledger.Departure) {
	if e.IsRecord() {
		t.schedule.deletions++
	}
	t.count(t.describe(e), -1)
}

// count adds (sign 1) or removes (sign -1) an entry.
func (t *Table) count(e entry, sign int) {
	if e.kind == ledger.RecordSkip && sign < 0 { // a skip is final, and its record can outlive the join
		return
	}
	if e.kind == ledger.RecordOutbox || e.kind == ledger.RecordKept { // its pending record stands for it
		return
	}
	if e.Join != 0 {
		j := t.getOrCreate(e.queue, e.Join)
		j.countMember(e, sign)
		t.review(j)
	}
	if e.Consumes != 0 && e.kind != ledger.RecordSkip {
		j := t.getOrCreate(e.queue, e.Consumes)
		j.queue, j.isCreated = e.queue, true
		j.consumers += sign
		if e.kind == ledger.RecordHeld {
			j.isWaiting, j.held = sign > 0, nil
			j.setOuter(nil)
			j.group.held.add(e.queue, int64(sign))
		}
		t.review(j)
	}
}

func (j *join) countMember(e entry, sign int) {
	switch e.kind {
	case ledger.RecordResult:
		j.records += sign
		j.resultCount += sign
		j.signal = max(j.signal, e.generation)
	case ledger.RecordSkipCount:
		j.records += sign
		j.skipped += int64(sign) * e.value
		j.group.recounted.add(j)
	case ledger.RecordSkip:
		j.skipped++
		j.group.recounted.add(j)
	case ledger.RecordWait:
		j.waits += sign
	case ledger.RecordFailure:
		j.failed += int64(sign)
		if j.failed > 0 {
			j.group.failing.add(j)
		} else {
			delete(j.group.failing, j)
		}
	default:
		j.pending.add(e.queue, int64(sign))
	}
}

func (j *join) hasMembers() bool { return len(j.pending) > 0 || j.waits > 0 || j.failed > 0 }

// hasEnded reports whether j's results are no longer needed. Those of an open execution precede its final stage.
func (j *join) hasEnded() bool {
	return j.consumers == 0 && (j.isCreated || j.number != message.OutermostJoin || j.records == 0)
}

// Committed must be called for each commit that concerns a record.
func (t *Table) Committed(c *ledger.Commit) {
	if c.Kind != ledger.KindAccept {
		t.schedule.deletions--
	} else if e := c.Entries[0]; t.index(e) {
		t.Ledger.CacheRecord(e, c.Message)
	}
}

// index adds a committed record to its join, and reports whether its content is worth caching.
func (t *Table) index(e *ledger.Entry) (shouldCache bool) {
	var j *join
	switch m := t.Ledger.Membership(e); e.RecordKind() {
	case ledger.RecordHeld:
		j = t.getOrCreate(e.Queue.Name, m.Consumes)
		j.held, shouldCache = e, true
		j.setOuter(j.group.joins.get(m.Join))
	case ledger.RecordResult:
		j = t.getOrCreate(e.Queue.Name, m.Join)
		j.results = append(j.results, e)
		j.resultUsage = j.resultUsage.Add(ledger.RecordResult.EstimateUsage(int64(e.Size)))
		shouldCache = len(j.results) <= maxCachedResults && e.Size <= maxCachedResultBytes
	case ledger.RecordSkipCount:
		j = t.getOrCreate(e.Queue.Name, m.Join)
		j.skipCounts = append(j.skipCounts, e)
	default:
		return false
	}
	t.review(j)
	return shouldCache
}

// lookup returns a join, or nil.
func (t *Table) lookup(execution string, number uint64) *join {
	if g := t.groups[execution]; g != nil {
		return g.joins.get(number)
	}
	return nil
}

func (t *Table) getOrCreate(queueName string, number uint64) *join {
	id := scope.ExecutionOf(queueName)
	g := t.groups[id]
	if g == nil {
		g = &group{execution: id}
		t.groups[id] = g
	}
	j := g.joins.get(number)
	if j == nil {
		j = &join{group: g, number: number}
		g.joins.add(j)
	}
	return j
}

// Hold creates the join m.Membership.Consumes, by staging its message for a queue. The first members must be staged in
// the same commit.
func (t *Table) Hold(queueName string, m *message.Message) error {
	return t.Ledger.StoreRecord(ledger.Record{Kind: ledger.RecordHeld, Queue: queueName}, m)
}

// joinSet is a set that takes no memory until it has a member.
type joinSet map[*join]struct{}

func (s *joinSet) add(j *join) {
	if *s == nil {
		*s = make(joinSet)
	}
	(*s)[j] = struct{}{}
}
