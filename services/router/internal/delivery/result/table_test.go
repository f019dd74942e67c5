package result

import (
	"encoding/binary"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/waybill-mq/waybill/internal/storage/history"
	"github.com/waybill-mq/waybill/internal/storage/ledger"
	"github.com/waybill-mq/waybill/internal/storage/message"
	"github.com/waybill-mq/waybill/internal/wire"
	"github.com/waybill-mq/waybill/pkg/protocol"
	"github.com/waybill-mq/waybill/pkg/x/clientwire"
	"github.com/waybill-mq/waybill/services/router/internal/delivery"
	"github.com/waybill-mq/waybill/services/router/internal/queue"
	"github.com/waybill-mq/waybill/services/router/internal/shardtest"
)

// fixture is a Table on a fake ledger.
type fixture struct {
	*shardtest.Fixture

	table  Table
	quota  wire.Usage
	staged []*ledger.Entry
	stored []*ledger.Entry
	last   ledger.Key
	status protocol.MessageStatus // of the last result
}

func newFixture(t *testing.T) *fixture {
	f := &fixture{Fixture: shardtest.New(t)}
	f.open()
	return f
}

func (f *fixture) ShardQuota() wire.Usage { return f.quota }

func (f *fixture) RecentRoom() wire.Usage { return f.quota }

func (f *fixture) open() {
	f.table = Table{Clock: &f.Clock, Ledger: f, Queues: &f.Queues, PerUser: true, Quota: f, History: new(history.Archive)}
	f.table.Open(slices.Values(slices.Clone(f.stored)))
}

func (f *fixture) StoreResult(m *message.Message, meta message.Meta) error {
	f.last++
	f.status = statusOf(m, &meta)
	f.staged = append(f.staged, &ledger.Entry{
		Key: f.last, ID: m.ID, Queue: &ledger.Queue{Name: meta.Queue}, Due: meta.Due, Size: uint32(len(m.Body) + len(meta.Queue)), OwnerTag: meta.FinalState,
	})
	f.staged[len(f.staged)-1].SetPublisher(meta.Owner)
	return nil
}

func (f *fixture) DeleteResult(e *ledger.Entry) {
	f.stored = slices.DeleteFunc(f.stored, func(other *ledger.Entry) bool { return other == e })
}

func (f *fixture) Result(k ledger.Key) *ledger.Entry {
	return f.stored[slices.IndexFunc(f.stored, func(e *ledger.Entry) bool { return e.Key == k })]
}

func (*fixture) Flush() {}

func (f *fixture) commit() {
	for _, e := range f.staged {
		f.stored = append(f.stored, e)
		f.table.Committed(&ledger.Commit{Kind: ledger.KindAccept, Entries: []*ledger.Entry{e}})
	}
	f.staged = nil
}

func (f *fixture) define(name string, ttl time.Duration, maxBytes int64) *queue.Queue {
	q := f.Queues.GetOrCreate("/queue/e/" + name)
	q.Policy = &queue.Policy{ResultTTLMs: ttl.Milliseconds(), ResultMaxBytes: maxBytes}
	return q
}

// newID returns the ID of a message that is published one millisecond from now.
func (f *fixture) newID() (id protocol.MessageID) {
	f.Advance(time.Millisecond)
	binary.BigEndian.PutUint64(id[:], uint64(f.Clock.Wall/int64(time.Millisecond))<<16|0x7000)
	return id
}

func (f *fixture) succeed(q *queue.Queue, id protocol.MessageID, size int) protocol.MessageID {
	f.table.Succeeded(delivery.Ack{Entry: &ledger.Entry{ID: id}, Queue: q, Result: make([]byte, size)})
	f.commit()
	return id
}

func (f *fixture) has(q *queue.Queue, id protocol.MessageID) bool {
	return f.table.find(q.Name, id) != nil
}

func TestTable_DeletesExpiredResultsWithoutLookups(t *testing.T) {
	f := newFixture(t)
	q := f.define("r", time.Hour, 0)
	long := f.succeed(q, f.newID(), 1)
	f.define("r", time.Minute, 0)
	f.succeed(q, f.newID(), 1)
	f.open()
	for _, want := range []int{1, 0} {
		shardtest.Equal(t, "the first result is kept", f.has(q, long), true)
		f.Advance(time.Duration(f.table.NextDeadline() - f.Clock.Now))
		f.table.Tick()
		shardtest.Equal(t, "stored results", len(f.stored), want)
	}
	shardtest.Equal(t, "usage", f.table.usage, wire.Usage{})
	shardtest.Equal(t, "queues", len(f.table.byQueue), 0)
}

func TestTable_ByteLimitEvictsOldestResults(t *testing.T) {
	f := newFixture(t)
	q := f.define("r", time.Hour, 3*(1000+clientwire.ResultOverhead))
	f.Advance(time.Duration(clockSkew))
	waiting := f.newID()
	var ids []protocol.MessageID
	for range 5 {
		ids = append(ids, f.succeed(q, f.newID(), 1000))
	}
	for i, id := range ids {
		shardtest.Equal(t, "kept", f.has(q, id), i >= 2)
		shardtest.Equal(t, "provably pending without a result", f.table.horizons.precedes(q.Name, id), i >= 2)
	}
	shardtest.Equal(t, "an older message is provably pending", f.table.horizons.precedes(q.Name, waiting), false)
}

func TestTable_QuotaShrinksLargestQueue(t *testing.T) {
	f := newFixture(t)
	f.quota.Memory = 20 * clientwire.ResultOverhead * quotaDivisor
	small, large := f.define("small", time.Hour, 0), f.define("large", time.Hour, 0)
	oldest := f.succeed(small, f.newID(), 0)
	for range 50 {
		f.succeed(large, f.newID(), 0)
	}
	f.Advance(sweepInterval)
	f.table.Tick()
	shardtest.Equal(t, "stored results", len(f.stored), 20)
	shardtest.Equal(t, "the small queue has its result", f.has(small, oldest), true)
}

func TestTable_EvictsFromUserThatHoldsMost(t *testing.T) {
	const small, large, room = 1, 2, 300
	for name, queues := range map[string]int{"quota": 200, "limit of a shared queue": 1} {
		f := newFixture(t)
		f.quota.Memory = room * clientwire.ResultOverhead * quotaDivisor
		succeed := func(owner uint32, queue int) {
			e := &ledger.Entry{ID: f.newID()}
			e.SetPublisher(owner)
			f.table.Succeeded(delivery.Ack{Entry: e, Queue: f.define(strconv.Itoa(queue), time.Hour, room*clientwire.ResultOverhead)})
			f.commit()
		}
		for range 100 {
			succeed(small, 0)
		}
		for i := range 1000 {
			succeed(large, i%queues)
		}
		f.open()
		f.Advance(sweepInterval)
		f.table.Tick()
		var kept [3]int
		for _, e := range f.stored {
			kept[e.Publisher()]++
		}
		shardtest.Equal(t, name+": results by user", kept, [3]int{small: 100, large: 200})
	}
}

func TestTable_OnlySuccessIsFinal(t *testing.T) {
	f := newFixture(t)
	q, id := f.define("r", time.Hour, 0), f.newID()
	f.table.Cancelled(q.Name, id)
	f.commit()
	f.table.Resumed(q.Name, id, 0)
	shardtest.Equal(t, "kept after the message has returned", f.has(q, id), false)
	f.succeed(q, id, 1)
	first := f.stored[0]
	f.table.Resumed(q.Name, id, 0)
	f.succeed(q, id, 2)
	f.table.Cancelled(q.Name, id)
	f.commit()
	shardtest.Equal(t, "result", f.table.find(q.Name, id), first)
	shardtest.Equal(t, "stored results", len(f.stored), 1)
}

func TestTable_ExplainsMissingResult(t *testing.T) {
	f := newFixture(t)
	q := f.define("r", time.Hour, 0)
	f.table.Succeeded(delivery.Ack{Entry: f.Enqueue(q.Name, 0, "m"), Queue: q, ResultSize: 1})
	if s := f.status; s.State != protocol.MessageSucceeded || !strings.HasPrefix(s.ResultError, "its result was not sent") {
		t.Errorf("got %+v, want a success with a result error", s)
	}
}
